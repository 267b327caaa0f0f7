package hubclient

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/retry"
)

// silenceLimit is how long Adopt waits before it says so.
const silenceLimit = 5 * time.Second

// Adopt returns a client that uses a program's own SDK client. It waits until Event Hubs responds, for as long as
// [Client.ShouldRetry] advises.
//
// The result has the cache, the quota and the log of auth failures. But it cannot see the connections or the
// credentials, so it converts no events, and must not be asked to borrow a connection. Do not close it: the program
// closes its client.
func Adopt(ctx context.Context, sdk *azeventhubs.ConsumerClient, log *zap.Logger) (*Client, error) {
	c := newClient(sdk, newTransport(nil, endpoint{}), "", "")
	c.credentials = "the credential of the program's ConsumerClient"

	// With its default options, the SDK retries for most of a minute before it returns an error.
	defer time.AfterFunc(silenceLimit, func() { log.Warn("waiting for the event hub to respond") }).Stop()

	pauses := retry.NewBackoff(time.Second, 10*time.Second)
	for {
		group, err := groupOf(ctx, sdk)

		switch {
		case err == nil:
			c.group = record.FoldGroup(group)
			return c, nil
		case ctx.Err() != nil, !c.ShouldRetry(err):
			return nil, fmt.Errorf("query the event hub: %w", err)
		}

		log.Warn("event hubs cannot be reached (will retry)", zap.Error(err))
		if pauses.Wait(ctx) != nil {
			return nil, fmt.Errorf("query the event hub: %w: %w", context.Cause(ctx), err)
		}
	}
}

// groupOf returns the consumer group of a client. The SDK reveals it only to a checkpoint store, so this runs one of
// its Processors up to the first call of the store. That Processor queries the hub, and gets no partition.
func groupOf(ctx context.Context, sdk *azeventhubs.ConsumerClient) (tenure.Group, error) {
	// This makes the client's connection. The dialer in the SDK's example for WebSockets closes it when the context of
	// that call is canceled, so ours can be canceled only during the call.
	running, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer context.AfterFunc(ctx, cancel)()

	store := new(namingStore)
	processor, err := azeventhubs.NewProcessor(sdk, store, nil)
	if err == nil {
		err = processor.Run(running)
	}

	switch {
	case errors.Is(err, errNamed):
		return store.group, nil
	case ctx.Err() != nil:
		return tenure.Group{}, ctx.Err()
	}

	return tenure.Group{}, err //nolint:wrapcheck // Adopt adds the context.
}

// errNamed ends the Processor of groupOf.
var errNamed = errors.New("this store only notes the name of the consumer group")

// namingStore notes the group that it is asked about, and stores nothing.
type namingStore struct{ group tenure.Group }

func (s *namingStore) ListOwnership(
	_ context.Context, namespace, hub, consumerGroup string, _ *azeventhubs.ListOwnershipOptions,
) ([]azeventhubs.Ownership, error) {
	s.group = tenure.Group{Namespace: namespace, Stream: hub, Name: consumerGroup}
	return nil, errNamed
}

// ClaimOwnership succeeds, because a Processor that stops calls it without any partitions.
func (*namingStore) ClaimOwnership(
	context.Context, []azeventhubs.Ownership, *azeventhubs.ClaimOwnershipOptions,
) ([]azeventhubs.Ownership, error) {
	return nil, nil
}

func (*namingStore) ListCheckpoints(
	context.Context, string, string, string, *azeventhubs.ListCheckpointsOptions,
) ([]azeventhubs.Checkpoint, error) {
	return nil, errors.ErrUnsupported
}

func (*namingStore) SetCheckpoint(context.Context, azeventhubs.Checkpoint, *azeventhubs.SetCheckpointOptions) error {
	return errors.ErrUnsupported
}
