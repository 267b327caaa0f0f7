package eventhubs

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/azcore"
	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"golang.org/x/sync/semaphore"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/internal/hubclient"
	"github.com/tenure-go/tenure/internal/hublink"
)

// closeTimeout limits the closing of a link or a connection.
const closeTimeout = 5 * time.Second

// Event is an event of an event hub. For its Key, see [Options].Key.
type Event = consumer.Event[*azeventhubs.ReceivedEventData]

// Stream is an event hub, as read by one consumer group. It implements [consumer.Stream], and is safe for concurrent
// use. It does not connect until it is used.
type Stream struct {
	client        *hubclient.Client
	options       Options
	silenceChecks *semaphore.Weighted

	// What the stream's readers have seen.
	hasRead      atomic.Bool               // an event was received, so the consumer group has existed
	linkFailedAt atomic.Pointer[time.Time] // when a link last failed, perhaps because the hub was deleted
}

// New returns a stream that authenticates with an Azure identity. namespace is fully qualified, such as
// "shop.servicebus.windows.net". options may be nil. The stream reuses each of the credential's tokens for up to five
// minutes.
func New(
	namespace, eventHub, consumerGroup string, credential azcore.TokenCredential, options *Options,
) (*Stream, error) {
	return newStream(options, func(sdk *azeventhubs.ConsumerClientOptions) (*hubclient.Client, error) {
		return hubclient.NewClient(namespace, eventHub, consumerGroup, credential, sdk)
	})
}

// FromConnectionString returns a stream that authenticates with a connection string. eventHub must be empty if the
// connection string contains an EntityPath. If it contains TransportType=AmqpWebSockets, the stream uses
// [DialWebSocket]. options may be nil. Errors never contain the key.
func FromConnectionString(connectionString, eventHub, consumerGroup string, options *Options) (*Stream, error) {
	return newStream(options, func(sdk *azeventhubs.ConsumerClientOptions) (*hubclient.Client, error) {
		return hubclient.NewClientFromConnectionString(connectionString, eventHub, consumerGroup, sdk)
	})
}

// FromFile is [FromConnectionString] with the connection string in a file, such as a mounted Kubernetes Secret. When
// Event Hubs rejects the key or the SAS token, the stream reads the file again, and resumes with the new connection
// string.
func FromFile(name, eventHub, consumerGroup string, options *Options) (*Stream, error) {
	return newStream(options, func(sdk *azeventhubs.ConsumerClientOptions) (*hubclient.Client, error) {
		return hubclient.NewClientFromFile(name, eventHub, consumerGroup, sdk)
	})
}

func newStream(
	options *Options, connect func(*azeventhubs.ConsumerClientOptions) (*hubclient.Client, error),
) (*Stream, error) {
	if options == nil {
		options = &Options{}
	}

	client, err := connect(&options.Client)
	if err != nil {
		return nil, fmt.Errorf("eventhubs: %w", err)
	}

	s := &Stream{client: client, silenceChecks: semaphore.NewWeighted(maxSilenceChecks)}
	s.linkFailedAt.Store(new(time.Time))

	s.options, err = options.withDefaults(client)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("eventhubs: %w", err), s.Close())
	}

	return s, nil
}

// Group returns the namespace, event hub and consumer group. They are in lower case, because Event Hubs ignores case.
func (s *Stream) Group() tenure.Group { return s.client.Group() }

// Source implements [consumer.Stream]:
//
//   - The generation of the bounds is the hub's creation time.
//   - The lag does not count expired events. If a position has only an offset, or belongs to an earlier hub of the same
//     name, all retained events count. The numbers are dense, so a consumer balances by load.
//   - Alive returns an error once Event Hubs has rejected the stream's key, token or identity for five minutes, and the
//     error explains what to fix. It sends no requests. An unreachable hub does not count, unless the file of
//     [FromFile] names another hub by then.
func (s *Stream) Source() consumer.Source {
	return consumer.Source{
		Group:      s.Group(),
		Partitions: s.Partitions,
		Bounds:     s.bounds,
		Lag:        s.lag,
		Start:      s.start,
		Alive:      func(context.Context) error { return s.client.AuthFailures.Err() },

		Dense:            true,
		AcceptsOffsets:   true, // Some Event Hubs clients store only offsets.
		ChecksGeneration: true,
	}
}

// Partitions lists the hub's partitions. If Event Hubs is unreachable or busy, the error is [tenure.Transient], so a
// member that is starting waits for it. Other errors are permanent, such as an unknown host, hub or key.
//
// Some errors can mean either, such as a connection that is accepted and closed. Unless the stream has had a response
// before, they become permanent after 40 s.
func (s *Stream) Partitions(ctx context.Context) ([]string, error) {
	properties, err := s.client.HubProperties(ctx, time.Now())

	switch {
	case s.client.ShouldRetry(err):
		return nil, tenure.Transient(fmt.Errorf("event hubs cannot be reached: %w", err))
	case hubclient.IsClosed(err):
		err = fmt.Errorf("the server closes each connection: %s: %w", hubclient.ClosedAdvice, err)
	}

	return properties.PartitionIDs, tenure.Permanent(err)
}

// Ping requests the hub's properties, and returns an error if that fails. Pass it as balancer.Options.Check, so that a
// machine that cannot reach Event Hubs loses its partitions.
func (s *Stream) Ping(ctx context.Context) error {
	_, err := s.client.HubProperties(ctx, time.Now())
	return err
}

// Open implements [consumer.Stream]. The link's owner level is p.FencingToken. If that is 0, the link has none: it
// disconnects no other reader, and fails with [consumer.ErrTakenOver] while one with an owner level is connected.
func (s *Stream) Open(
	ctx context.Context, p *consumer.Partition, after tenure.Position,
) (consumer.Reader[*azeventhubs.ReceivedEventData], error) {
	gaps := hublink.Gaps{Partition: p.ID, Query: s.client.QueryPartitionUrgently, Log: p.Logger()}
	r := &reader{stream: s, partition: p, gaps: gaps}
	if err := r.begin(ctx, after); err != nil {
		return nil, err
	}

	return r, nil
}

func (s *Stream) lag(ctx context.Context, partition string, after tenure.Position) (int64, error) {
	// A partition that starts at a time in the future has no checkpoint, and none of its events is due.
	if start := hublink.ConfiguredStart(s.options.StartPositions, partition); after.IsZero() && start.EnqueuedTime != nil {
		properties, err := s.client.PartitionProperties(ctx, partition, time.Now())
		if err != nil || hublink.IsAfterLastEvent(start, properties) {
			return 0, err
		}
	}

	return s.client.Lag(ctx, partition, after, nil)
}

// start leaves a time or an offset in [Options].StartPositions to Open, because only Event Hubs can resolve it.
func (s *Stream) start(partition string) consumer.Start {
	switch start := hublink.ConfiguredStart(s.options.StartPositions, partition); {
	case hublink.IsLatest(start):
		return consumer.StartAtLatest
	case hublink.IsEarliest(start):
		return consumer.StartAtEarliest
	case start.EnqueuedTime != nil && start.EnqueuedTime.After(time.Now()):
		return consumer.StartInFuture
	}

	return consumer.StartInOpen
}

// Close closes the connections, within 5 s. Call it after the consumer's Run has returned.
func (s *Stream) Close() error {
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()

	return s.client.Close(ctx)
}

// DialWebSocket opens a WebSocket to Event Hubs, for [Options].Client.NewWebSocketConn. It needs only port 443, and
// uses the proxy from HTTPS_PROXY unless NO_PROXY excludes the namespace.
func DialWebSocket(ctx context.Context, to azeventhubs.WebSocketConnParams) (net.Conn, error) {
	return hubclient.DialWebSocket(ctx, to)
}
