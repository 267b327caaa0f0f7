package consume

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/internal/hubclient"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

// PositionBefore implements [Stream]. The position may have no offset.
func (c *Client) PositionBefore(ctx context.Context, partition string, at time.Time) (tenure.Position, error) {
	bounded, cancel := context.WithTimeout(ctx, hubTimeout)
	defer cancel()

	properties, err := c.GetPartitionProperties(bounded, partition, nil)
	if err != nil {
		return tenure.Position{}, c.explain(err)
	}

	last := tenure.At(properties.LastEnqueuedSequenceNumber)
	switch {
	case properties.IsEmpty:
		return last, nil
	case at.IsZero(), properties.LastEnqueuedOn.Before(at.Truncate(time.Millisecond)):
		return last.WithOffset(properties.LastEnqueuedOffset), nil
	}

	next, err := c.receiveOne(ctx, partition, azeventhubs.StartPosition{EnqueuedTime: &at, Inclusive: true})
	if err != nil {
		return last, err
	}

	return tenure.At(next.SequenceNumber - 1), nil
}

// receiveOne receives the first event at a position. It disconnects the partition's owner only if Event Hubs refuses a
// link without an owner level, and [Request].Owners allows it. Otherwise the error matches [ErrLinkOwned].
func (c *Client) receiveOne(
	ctx context.Context, partition string, from azeventhubs.StartPosition,
) (*azeventhubs.ReceivedEventData, error) {
	events, err := c.receiveAt(ctx, partition, from, nil)

	// An owner's link has its etag as the owner level. A link with the same level disconnects it, but does not lock it
	// out: the owner reconnects after a second.
	owner := c.owners[partition]
	fence, parseErr := strconv.ParseInt(owner.ETag, 10, 64)
	mayDisconnect := owner.OwnerID != "" && parseErr == nil
	if hubclient.IsLinkOwned(err) && mayDisconnect {
		events, err = c.receiveAt(ctx, partition, from, &fence)
	}

	switch {
	case hubclient.IsLinkOwned(err):
		do := "Stop that program, or pause the partition first. An Event Hubs SDK client ignores pauses."
		if c.owners == nil {
			do += " To disconnect the members of this group for a second, add --force."
		}

		return nil, c.inUse(partition, advice.Text(do))
	case err != nil:
		return nil, c.explain(err)
	case len(events) == 0:
		return nil, errors.New("partition " + partition + " has events at this position, but Event Hubs sent none")
	}

	return events[0], nil
}

// receiveAt opens a link, and receives one event. level may be nil.
func (c *Client) receiveAt(
	ctx context.Context, partition string, from azeventhubs.StartPosition, level *int64,
) ([]*azeventhubs.ReceivedEventData, error) {
	options := &azeventhubs.PartitionClientOptions{StartPosition: from, OwnerLevel: level, Prefetch: -1}

	for {
		var events []*azeventhubs.ReceivedEventData
		err := c.withLink(ctx, partition, hubclient.Brief, options, func(link queuedLink) (err error) {
			bounded, cancel := context.WithTimeout(ctx, link.timeout)
			defer cancel()

			events, err = link.ReceiveEvents(bounded, 1, nil)
			return err //nolint:wrapcheck // The caller explains it.
		})

		if !errors.Is(err, hubclient.ErrGivenBack) {
			return events, err
		}
	}
}

// queuedLink is a link that may have to wait until the others on its connection are authorized.
type queuedLink struct {
	*azeventhubs.PartitionClient

	timeout time.Duration // for an event that is known to exist
}

// withLink calls read with a new link. After [hubclient.ErrGivenBack], the caller must try again.
func (c *Client) withLink(
	ctx context.Context, partition string, use hubclient.Use, options *azeventhubs.PartitionClientOptions,
	read func(queuedLink) error,
) error {
	connection := c.Borrow(ctx, use)
	defer connection.Release()

	link, err := connection.Client.NewPartitionClient(partition, options)
	if err != nil {
		return fmt.Errorf("create the partition's client: %w", err)
	}
	defer closeLink(ctx, link)

	timeout := hubTimeout + time.Duration(connection.Others())*slowAuthorization
	if err := read(queuedLink{PartitionClient: link, timeout: timeout}); err != nil {
		return connection.Failed(err)
	}

	return nil
}

func closeLink(ctx context.Context, link *azeventhubs.PartitionClient) {
	closing, stop := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer stop()

	// The link has only received, so an error does not matter.
	_ = link.Close(closing)
}

// Lag implements [Stream].
func (c *Client) Lag(
	ctx context.Context, partition string, after tenure.Position, processed []seqset.Range,
) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, hubTimeout)
	defer cancel()

	lag, err := c.Client.Lag(ctx, partition, after, processed)
	if err != nil {
		return 0, c.explain(err)
	}

	return lag, nil
}

// Retention implements [Stream]. It uses the properties that Lag has cached.
func (c *Client) Retention(ctx context.Context, partitions []string) map[string]inspect.Retention {
	all := make(map[string]inspect.Retention, len(partitions))
	for _, id := range partitions {
		if properties, err := c.PartitionProperties(ctx, id, time.Time{}); err == nil {
			all[id] = inspect.RetentionOf(properties, c.Generation())
		}
	}

	return all
}
