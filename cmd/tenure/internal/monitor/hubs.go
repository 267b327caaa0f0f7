package monitor

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/limits"
	"github.com/tenure-go/tenure/cmd/tenure/internal/tokenhosts"
	"github.com/tenure-go/tenure/internal/background"
	"github.com/tenure-go/tenure/internal/connlimit"
	"github.com/tenure-go/tenure/internal/hubclient"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/timelimit"
)

const (
	// hubInterval is the minimum time between two queries of a hub.
	hubInterval = 30 * time.Second

	// hubTimeout bounds a query. Its result stays valid for endsTTL unless a newer one replaces it.
	hubTimeout = hubInterval
	endsTTL    = 3 * hubInterval

	// partitionConcurrency limits the concurrent queries for one hub's partitions.
	partitionConcurrency = 8

	// Anyone can request any hub name, so hubs that no group under the prefix reads are evicted: hubIdleTimeout after
	// their last request, or as soon as there are maxHubs hubs.
	maxHubs        = 2000
	hubIdleTimeout = 10 * time.Minute

	// maxNames is the maximum length of a group's full name in bytes. Event Hubs allows fewer than 400.
	maxNames = 512

	// maxUnknownHubs is how many hubs without a group are queried at the same time.
	maxUnknownHubs = 64

	// closeTimeout bounds closing one client, and also closing all of them.
	closeTimeout = time.Second
)

// hubNames matches the names that Azure allows for an event hub.
var hubNames = regexp.MustCompile(`^[a-zA-Z0-9]([a-zA-Z0-9._-]*[a-zA-Z0-9])?$`)

var errNoHubName = errors.New("no event hub can have this name")

// Hub is a client of an event hub.
type Hub interface {
	GetEventHubProperties(
		ctx context.Context, options *azeventhubs.GetEventHubPropertiesOptions,
	) (azeventhubs.EventHubProperties, error)
	GetPartitionProperties(
		ctx context.Context, partition string, options *azeventhubs.GetPartitionPropertiesOptions,
	) (azeventhubs.PartitionProperties, error)
	Close(ctx context.Context) error
}

// Credentials open event hubs.
type Credentials interface {
	// Open returns a client for a group's hub. It does not connect yet.
	Open(group tenure.Group) (Hub, error)
}

// Ends holds the first and last events of an event hub's partitions at one point in time.
type Ends struct {
	At         time.Time
	Revision   int64 // the latest revision of the groups before the query
	Stream     string
	Partitions map[string]azeventhubs.PartitionProperties

	// Lags holds the lags of the hub's groups, by partition. They use the checkpoints from just before the query. With
	// later ones, a group that keeps up would appear to have no work.
	Lags map[tenure.Group]map[string]*int64

	// Arrived counts the events that arrived since the previous query, by partition. It is nil for the first query.
	Arrived map[string]int64

	// Arrivals is the number of events per minute over the last five minutes, by partition. It is nil for the first
	// query.
	Arrivals map[string]float64
}

// arrivalSpan is the time over which arrivals are measured.
const arrivalSpan = 5 * time.Minute

// Hubs queries event hubs, each at most every 30 s. All callers share the results.
type Hubs struct {
	credentials Credentials
	groups      *Groups
	log         *zap.Logger
	ctx         context.Context
	cancel      context.CancelFunc
	running     sync.WaitGroup // the goroutines of Start and Close
	isStarted   atomic.Bool

	unknown    *connlimit.Connections // queries of hubs without a group
	unknownLog *zap.Logger

	mu   sync.Mutex
	hubs map[hubName]*hub
}

type hubName struct{ namespace, name string }

// hubOf returns the hub that a group reads. All spellings have the same name, so they share one limit on queries.
func hubOf(group tenure.Group) hubName {
	group = record.FoldGroup(group)
	return hubName{namespace: group.Namespace, name: group.Stream}
}

// hub is one event hub.
type hub struct {
	name hubName

	// Guarded by Hubs.mu.
	hadGroup    bool      // a group under the prefix has read it, so it may have a client
	requestedAt time.Time // the last request
	state       hubState

	latest atomic.Pointer[Ends] // can be read during a query

	turn      chan struct{} // semaphore that guards the following fields
	client    Hub           // nil before the first query, after an error, and if no group reads the hub
	queriedAt time.Time
	past      []*Ends // results of the last few minutes, including the latest
	err       error   // of the last query
}

// hubState is the result of a hub's last query.
type hubState int

const (
	hubNotQueried hubState = iota // not yet, or the monitor has no credentials for it
	hubUp
	hubDown
)

// NewHubs returns a Hubs that measures the lags of these groups. The caller must call Close. ctx is used only for its
// values.
func NewHubs(ctx context.Context, credentials Credentials, groups *Groups, log *zap.Logger) *Hubs {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	return &Hubs{
		credentials: credentials,
		groups:      groups,
		log:         log,
		ctx:         ctx,
		cancel:      cancel,
		unknown:     connlimit.New(maxUnknownHubs),
		// Each logger is rate-limited separately, so requests for invented hubs cannot drown the warnings of real ones.
		unknownLog: log.Named("unknown"),
		hubs:       make(map[hubName]*hub),
	}
}

// Ends returns the ends of a group's hub, which is queried about every 30 s.
// Canceling ctx does not cancel a query in progress, because other callers share its result.
func (h *Hubs) Ends(ctx context.Context, group tenure.Group) (*Ends, error) {
	// Within the quota, a query of 256 partitions takes 6 s, which is longer than an autoscaler waits.
	isFollowed := h.isStarted.Load() && h.groups.readsHub(hubOf(group))
	if latest := h.latestOf(group); isFollowed && latest != nil && h.stateOf(group) == hubUp {
		return latest, nil
	}

	return h.refresh(ctx, group)
}

// refresh is Ends, but waits for a query if the last one began 30 s ago.
func (h *Hubs) refresh(ctx context.Context, group tenure.Group) (*Ends, error) {
	if len(group.String()) > maxNames {
		return nil, fmt.Errorf("there is no event hub with such a long name: %.100s…", group.String())
	}

	// Clients trim and fold names. If " orders" counted as another hub than "orders", each spelling would get its own
	// share of the hub's quota.
	if !hubNames.MatchString(group.Stream) {
		return nil, fmt.Errorf("%w: %.100q", errNoHubName, group.Stream)
	}

	// Only the hub's name matters. Otherwise a request that invents a consumer group for a real hub would decide how the
	// query runs whose result the real groups get.
	hasGroup := h.groups.readsHub(hubOf(group))
	entry := h.hub(hubOf(group), hasGroup)

	select {
	case entry.turn <- struct{}{}:
		defer func() { <-entry.turn }()
	case <-ctx.Done():
		return nil, fmt.Errorf("wait for event hub %s: %w", group.Stream, context.Cause(ctx))
	}

	if time.Since(entry.queriedAt) >= hubInterval {
		if hasGroup {
			h.query(h.ctx, entry, h.log)
			h.updateState(entry)
		} else {
			h.queryUnknown(connlimit.ClientOf(ctx), entry)
		}
	}

	return entry.latest.Load(), entry.err
}

// queryUnknown queries a hub that no group reads, on behalf of a client. Anyone can request any name, so a rejection
// says nothing about the monitor's credentials.
func (h *Hubs) queryUnknown(client netip.Prefix, entry *hub) {
	// Each query takes a connection. If there are too many, the client that has the most loses one.
	ctx, evict := context.WithCancel(h.ctx)
	defer evict()
	defer h.unknown.Add(client, evict)()

	h.query(ctx, entry, h.unknownLog)

	// An eviction is this client's doing. The next one gets its own query instead of that error.
	if ctx.Err() != nil {
		entry.queriedAt = time.Time{}
	}

	// The entry may be forgotten without being closed.
	h.disconnect(entry)
}

// updateState publishes the result of a query. The caller holds the hub's turn.
func (h *Hubs) updateState(entry *hub) {
	h.mu.Lock()
	defer h.mu.Unlock()

	switch {
	case entry.err == nil:
		entry.state = hubUp
	case errors.Is(entry.err, errNoConnectionString), errors.Is(entry.err, tokenhosts.ErrUnlisted):
		entry.state = hubNotQueried
	default:
		entry.state = hubDown
	}
}

// stateOf returns the state of a group's hub.
func (h *Hubs) stateOf(group tenure.Group) hubState {
	h.mu.Lock()
	defer h.mu.Unlock()

	if entry := h.hubs[hubOf(group)]; entry != nil {
		return entry.state
	}

	return hubNotQueried
}

// hub returns the entry for a hub, creating it if needed. It evicts hubs without a group if they are idle or there are
// too many.
func (h *Hubs) hub(name hubName, hasGroup bool) *hub {
	h.mu.Lock()
	defer h.mu.Unlock()

	if h.hubs[name] == nil {
		tooMany := len(h.hubs) >= maxHubs
		maps.DeleteFunc(h.hubs, func(_ hubName, entry *hub) bool {
			isInUse := entry.hadGroup || len(entry.turn) > 0
			isIdle := time.Since(entry.requestedAt) > hubIdleTimeout

			return !isInUse && (tooMany || isIdle)
		})

		h.hubs[name] = &hub{name: name, turn: make(chan struct{}, 1)}
	}

	entry := h.hubs[name]
	entry.hadGroup = entry.hadGroup || hasGroup
	entry.requestedAt = time.Now()
	return entry
}

// lagsOf returns the latest lags of a group's partitions. It is nil if they are unknown or too old. It does not query
// the hub.
func (h *Hubs) lagsOf(group tenure.Group) map[string]*int64 {
	if ends := h.latestOf(group); ends != nil {
		return ends.Lags[group]
	}

	return nil
}

// latestOf is like lagsOf for the ends of the group's hub.
func (h *Hubs) latestOf(group tenure.Group) *Ends {
	h.mu.Lock()
	defer h.mu.Unlock()

	if entry := h.hubs[hubOf(group)]; entry != nil {
		if ends := entry.latest.Load(); ends != nil && time.Since(ends.At) <= endsTTL {
			return ends
		}
	}

	return nil
}

// query updates the ends of a hub, or its error. The caller holds its turn.
func (h *Hubs) query(ctx context.Context, entry *hub, log *zap.Logger) {
	entry.queriedAt = time.Now()
	ctx, cancel := context.WithTimeout(ctx, hubTimeout)
	defer cancel()

	// The ends are the same for all consumer groups.
	group := tenure.Group{Namespace: entry.name.namespace, Stream: entry.name.name, Name: azeventhubs.DefaultConsumerGroup}

	// Take the checkpoints before the query: see Ends.Lags.
	all := h.groups.All()

	var ends *Ends
	err := background.Contain(log, func() (err error) {
		if entry.client == nil {
			if entry.client, err = h.credentials.Open(group); err != nil {
				return err
			}
		}

		ends, err = endsOf(ctx, entry.client, log)
		return err
	})

	if err != nil {
		isNewError := entry.err == nil || hubclient.WithoutTracking(entry.err) != hubclient.WithoutTracking(err)
		if isNewError && h.ctx.Err() == nil {
			log.Warn("reading an event hub's lag failed (will retry)", zap.String("namespace", group.Namespace),
				zap.String("event_hub", limits.Truncate(group.Stream)), zap.Error(err))
		}

		// The credentials may have been replaced, and the next query reads them again.
		h.disconnect(entry)
		entry.err = err
		return
	}

	ends.Lags = make(map[tenure.Group]map[string]*int64)
	for _, v := range all {
		ends.Revision = max(ends.Revision, v.Snapshot.Revision)
	}

	for _, v := range all {
		if of := v.Snapshot.Group; hubOf(of) == hubOf(group) {
			ends.Lags[of] = lagsAt(v.Snapshot, ends)
		}
	}

	if before := entry.latest.Load(); before != nil {
		ends.Arrived = ends.arrivedSince(before)
	}

	// Keep the results from the latest one that is at least arrivalSpan old.
	entry.past = append(entry.past, ends)
	for len(entry.past) > 2 && ends.At.Sub(entry.past[1].At) >= arrivalSpan {
		entry.past = slices.Delete(entry.past, 0, 1)
	}

	ends.Arrivals = ends.ratesSince(entry.past[0])
	entry.latest.Store(ends)
	entry.err = nil
}

// endsOf queries all partitions of a hub.
func endsOf(ctx context.Context, client Hub, log *zap.Logger) (*Ends, error) {
	ends := &Ends{At: time.Now(), Partitions: make(map[string]azeventhubs.PartitionProperties)}
	properties, err := client.GetEventHubProperties(ctx, nil)
	if err != nil {
		return nil, fmt.Errorf("list the partitions: %w", err)
	}

	ends.Stream = hubclient.GenerationOf(properties)

	var mu sync.Mutex
	queries, ctx := errgroup.WithContext(ctx)
	queries.SetLimit(partitionConcurrency)
	for _, id := range properties.PartitionIDs {
		queries.Go(func() error {
			return background.Contain(log, func() error {
				partition, err := client.GetPartitionProperties(ctx, id, nil)
				if err != nil {
					return fmt.Errorf("read the end of partition %s: %w", id, err)
				}

				mu.Lock()
				defer mu.Unlock()

				ends.Partitions[id] = partition
				return nil
			})
		})
	}

	return ends, queries.Wait() //nolint:wrapcheck // The error names the partition.
}

// retention returns which events each partition has.
func (e *Ends) retention() map[string]inspect.Retention {
	all := make(map[string]inspect.Retention, len(e.Partitions))
	for id, partition := range e.Partitions {
		all[id] = inspect.RetentionOf(partition, e.Stream)
	}

	return all
}

// ratesSince returns how many events per minute have arrived since an earlier query, or nil if it is the same one.
func (e *Ends) ratesSince(before *Ends) map[string]float64 {
	if e == before {
		return nil
	}

	arrivals := make(map[string]float64)
	passed := e.At.Sub(before.At).Minutes()
	for id, arrived := range e.arrivedSince(before) {
		arrivals[id] = float64(arrived) / passed
	}

	return arrivals
}

// arrivedSince returns how many events have arrived since an earlier query, without partitions that got none.
func (e *Ends) arrivedSince(before *Ends) map[string]int64 {
	all := make(map[string]int64)
	for id, now := range e.Partitions {
		was, known := before.Partitions[id]
		if arrived := now.LastEnqueuedSequenceNumber - was.LastEnqueuedSequenceNumber; known && arrived > 0 {
			all[id] = arrived
		}
	}

	return all
}

// Start queries the hubs of all groups periodically until Close.
func (h *Hubs) Start() {
	h.isStarted.Store(true)
	h.running.Go(func() { h.follow(h.ctx) })
}

// follow gives each hub its own schedule. If they were queried in rounds, a silent one would delay the others.
func (h *Hubs) follow(ctx context.Context) {
	var busy sync.Map // the hubs that are being queried, or were within hubInterval

	for pause := time.Duration(0); background.Pause(ctx, pause); pause = time.Second {
		for name, group := range h.groups.hubs() {
			if _, isBusy := busy.LoadOrStore(name, true); isBusy {
				continue
			}

			h.running.Go(func() {
				defer busy.Delete(name)

				// query has logged the error.
				_, _ = h.refresh(ctx, group)
				background.Pause(ctx, hubInterval)
			})
		}
	}
}

// Close cancels all queries and closes the clients. It returns after closeTimeout even if a client ignores its context.
func (h *Hubs) Close() {
	h.cancel()
	h.mu.Lock()
	for _, entry := range h.hubs {
		h.running.Go(func() {
			// Wait for a query in progress. The turn is never released, so that no later query opens another client.
			entry.turn <- struct{}{}
			h.disconnect(entry)
		})
	}

	h.mu.Unlock()
	timelimit.NewCalls(closeTimeout, func(int) {}).Do(h.running.Wait)
}

// disconnect closes the client of a hub, if it has one. The caller holds its turn.
func (h *Hubs) disconnect(entry *hub) {
	client := entry.client
	if client == nil {
		return
	}

	entry.client = nil
	_ = background.Contain(h.log, func() error {
		ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
		defer cancel()

		// The hub was only read, so the error does not matter.
		return client.Close(ctx)
	})
}
