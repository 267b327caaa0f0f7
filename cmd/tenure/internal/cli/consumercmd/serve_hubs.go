package consumercmd

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/hubconn"
	"github.com/tenure-go/tenure/cmd/tenure/internal/tokenhosts"
	"github.com/tenure-go/tenure/internal/authfail"
	"github.com/tenure-go/tenure/internal/hubclient"
	"github.com/tenure-go/tenure/internal/loglimit"
)

// hubTimeout is how long a client's request waits for the event hub.
const hubTimeout = 5 * time.Second

// hubClients queries the event hubs of the groups that "tenure serve" serves. Its clients stay connected until the
// process exits.
type hubClients struct {
	from         hubconn.Credentials // without a connection string, the Azure identity
	authFailures *authfail.Log
	log          *zap.Logger
	identity     *identityWatch

	mu      sync.Mutex
	clients map[tenure.Group]openedHub // by namespace and event hub
}

func newHubClients(from hubconn.Credentials, authFailures *authfail.Log, log *zap.Logger) *hubClients {
	h := &hubClients{from: from, authFailures: authFailures, log: log, clients: make(map[tenure.Group]openedHub)}
	h.identity = &identityWatch{ask: h.askWithIdentity, log: loglimit.New(log), hubs: make(map[tenure.Group]*watchedHub)}

	return h
}

// hubOf returns a group without its name, which identifies its event hub.
func hubOf(group tenure.Group) tenure.Group {
	return tenure.Group{Namespace: group.Namespace, Stream: group.Stream}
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

	hub := hubOf(group)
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

	// A rejected identity must not fail /healthz. It may not be the program's, and a group that has started needs none.
	client, err := h.from.Open(group, "", nil)
	if errors.Is(err, tokenhosts.ErrUnlisted) {
		// The log does not show the advice of an error.
		return nil, fmt.Errorf("%s needs EVENTHUB_CONNECTION_STRING or --connection-string-file: %w. %s",
			group.Namespace, tokenhosts.ErrUnlisted, tokenhosts.Advice)
	}

	return client, err
}

// hubDescription is what an event hub has reported about itself. It is zero if the hub has not responded.
type hubDescription struct {
	ids        []string
	generation string // its creation time, which distinguishes it from a deleted hub of the same name
	isCurrent  bool   // the hub was asked just now; otherwise it may have gained partitions since
}

// describe describes a group's event hub. Without a connection string, it returns the latest result of the
// [identityWatch].
func (h *hubClients) describe(ctx context.Context, group tenure.Group) hubDescription {
	if h.from.ConnectionString == "" {
		if !h.from.TokenHosts.AllowsHub(group.Namespace) {
			return hubDescription{}
		}

		return h.identity.describe(ctx, group)
	}

	client, err := h.client(group)
	if err != nil {
		return hubDescription{}
	}

	ctx, cancel := context.WithTimeout(ctx, hubTimeout)
	defer cancel()

	properties, err := client.HubProperties(ctx, time.Now())
	if err != nil {
		warnOfSilentHub(h.log, group, err)
		return hubDescription{}
	}

	return hubDescription{ids: properties.PartitionIDs, generation: client.Generation(), isCurrent: true}
}

func warnOfSilentHub(log *zap.Logger, group tenure.Group, err error) {
	log.Warn("reading the properties of an event hub failed (will retry)",
		zap.String("event_hub", group.Stream), zap.Error(err))
}

// askWithIdentity queries a group's event hub.
func (h *hubClients) askWithIdentity(ctx context.Context, group tenure.Group) (hubDescription, error) {
	client, err := h.client(group)
	if err != nil {
		return hubDescription{}, err
	}

	// The SDK connects before it asks for a token. A machine without an identity has no business with the hub.
	if err := h.from.CheckIdentity(ctx); err != nil {
		return hubDescription{}, err
	}

	properties, err := client.GetEventHubProperties(ctx, nil)
	if err != nil {
		return hubDescription{}, err
	}

	return hubDescription{ids: properties.PartitionIDs, generation: hubclient.GenerationOf(properties)}, nil
}

// groupHub is the event hub of a group, for package sdkstart. Each query waits for at most hubTimeout.
type groupHub struct {
	clients *hubClients
	group   tenure.Group
}

func (g groupHub) GetEventHubProperties(
	ctx context.Context, options *azeventhubs.GetEventHubPropertiesOptions,
) (azeventhubs.EventHubProperties, error) {
	client, err := g.clients.client(g.group)
	if err != nil {
		return azeventhubs.EventHubProperties{}, err
	}

	ctx, cancel := context.WithTimeout(ctx, hubTimeout)
	defer cancel()

	return client.GetEventHubProperties(ctx, options)
}

func (g groupHub) GetPartitionProperties(
	ctx context.Context, id string, options *azeventhubs.GetPartitionPropertiesOptions,
) (azeventhubs.PartitionProperties, error) {
	client, err := g.clients.client(g.group)
	if err != nil {
		return azeventhubs.PartitionProperties{}, err
	}

	ctx, cancel := context.WithTimeout(ctx, hubTimeout)
	defer cancel()

	return client.GetPartitionProperties(ctx, id, options)
}
