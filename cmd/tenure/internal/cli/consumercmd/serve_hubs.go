package consumercmd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/hubconn"
	"github.com/tenure-go/tenure/cmd/tenure/internal/tokenhosts"
	"github.com/tenure-go/tenure/internal/authfail"
	"github.com/tenure-go/tenure/internal/record"
)

// hubTimeout is how long a client's request waits for the event hub.
const hubTimeout = 5 * time.Second

// hubClients queries the event hubs of the groups that "tenure serve" serves. Its clients stay connected until the
// process exits.
type hubClients struct {
	from         hubconn.Credentials // without a connection string, the Azure identity
	authFailures *authfail.Log
	log          *zap.Logger

	mu      sync.Mutex
	clients map[tenure.Group]openedHub // by namespace and event hub
}

// openedHub is a hub's client, or why the credentials do not cover that hub.
type openedHub struct {
	client *hubconn.Client
	err    error
}

// client returns the client for a group's event hub, or an error if the credentials do not cover that hub.
func (h *hubClients) client(group tenure.Group) (*hubconn.Client, error) {
	h.mu.Lock()
	defer h.mu.Unlock()

	hub := tenure.Group{Namespace: group.Namespace, Stream: group.Stream}
	opened, found := h.clients[hub]
	if !found {
		opened.client, opened.err = h.open(group)
		h.clients[hub] = opened
	}

	return opened.client, opened.err
}

func (h *hubClients) open(group tenure.Group) (*hubconn.Client, error) {
	if h.from.ConnectionString != "" {
		client, err := h.from.Open(group, "", h.authFailures)
		if err != nil {
			h.log.Warn("connection string is for another event hub, checkpoints will lack the hub's creation time",
				zap.String("namespace", group.Namespace), zap.String("event_hub", group.Stream))
		}

		return client, err
	}

	// A rejected identity must not fail /healthz. Once the group has started we stop asking, so nothing would end that.
	client, err := h.from.Open(group, "", nil)
	if errors.Is(err, tokenhosts.ErrUnlisted) {
		// The log does not show the advice of an error.
		return nil, fmt.Errorf("%s needs EVENTHUB_CONNECTION_STRING or --connection-string-file: %w. %s",
			group.Namespace, tokenhosts.ErrUnlisted, tokenhosts.Advice)
	}

	return client, err
}

// readPartitions returns the partition IDs of a group's event hub, and refreshes its client's generation.
func (h *hubClients) readPartitions(ctx context.Context, group tenure.Group) ([]string, error) {
	client, err := h.client(group)
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(ctx, hubTimeout)
	defer cancel()

	properties, err := client.HubProperties(ctx, time.Now())
	return properties.PartitionIDs, err
}

// describe returns the partition IDs of a group's event hub, and its creation time, which distinguishes it from a
// deleted hub of the same name. Both are empty if the hub does not respond.
//
// It does not use the Azure identity: the machine may have none, or not the program's, and running groups would wait.
func (h *hubClients) describe(ctx context.Context, group tenure.Group) (ids []string, generation string) {
	if h.from.ConnectionString == "" {
		return nil, ""
	}

	client, err := h.client(group)
	if err != nil {
		return nil, ""
	}

	ids, err = h.readPartitions(ctx, group)
	if err != nil {
		h.log.Warn("reading the properties of an event hub failed (will retry)",
			zap.String("event_hub", group.Stream), zap.Error(err))

		return nil, ""
	}

	return ids, client.Generation()
}

// latestPosition returns the position of a partition's last event, and the IDs of all partitions.
func (h *hubClients) latestPosition(
	ctx context.Context, group tenure.Group, id string,
) (at tenure.Position, existing []string, err error) {
	client, err := h.client(group)
	if err != nil {
		return at, nil, err
	}

	existing, err = h.readPartitions(ctx, group)
	switch {
	case err != nil:
		return at, nil, err
	case !slices.Contains(existing, id):
		return at, nil, noPartition(id, existing)
	}

	ctx, cancel := context.WithTimeout(ctx, hubTimeout)
	defer cancel()

	end, err := client.GetPartitionProperties(ctx, id, nil)
	if err != nil {
		return at, nil, fmt.Errorf("get the partition's last event: %w", err)
	}

	at = tenure.At(end.LastEnqueuedSequenceNumber).WithOffset(end.LastEnqueuedOffset)
	if end.IsEmpty && (at.SequenceNumber() < 0 || at.Offset() == "") {
		at = record.BeforeFirst()
	}

	return at.WithGeneration(client.Generation()), existing, nil
}

var errNoPartition = errors.New("the event hub has no partition")

func noPartition(id string, existing []string) error {
	return fmt.Errorf("%w %.128q, only %v", errNoPartition, id, existing)
}
