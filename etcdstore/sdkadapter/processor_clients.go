package sdkadapter

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sync/semaphore"

	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/internal/driver"
)

const (
	// closePatience is how long a move waits for a program that has no batch, before the log says so.
	closePatience = 2 * time.Second

	// allGoroutines is the capacity of the semaphore that counts goroutines. It limits nothing.
	allGoroutines = math.MaxInt64
)

// clients is the member's handler. It keeps one client open for each of the member's partitions.
//
// A run of the handler ends whenever the lease is in doubt, or etcd rejects a checkpoint. If its client ended too, an
// outage of etcd would end each program that exits on an error. So the client waits, and the next run resumes it. It
// ends only once the member knows that the partition has gone, or that its checkpoint has changed.
type clients struct {
	// These never change.
	hub        hub
	settings   *settings
	next       chan *PartitionClient // has no buffer, so a partition that the program has not taken can move immediately
	stopped    chan struct{}         // closed when the member has left
	goroutines *semaphore.Weighted
	missed     driver.Missed

	mu     sync.Mutex
	latest map[string]*PartitionClient // by partition ID
}

func newClients(h hub, s *settings) *clients {
	return &clients{
		hub:        h,
		settings:   s,
		next:       make(chan *PartitionClient),
		stopped:    make(chan struct{}),
		goroutines: semaphore.NewWeighted(allGoroutines),
		missed:     driver.NewMissed(),
		latest:     make(map[string]*PartitionClient),
	}
}

// handle implements [driver.Config].Handle.
func (all *clients) handle(ctx context.Context, run *driver.Run) error {
	client := all.of(run.ID)
	isResumed := client != nil && client.resume(run)
	failures := &runFailures{run: run}

	for {
		if !isResumed {
			var err error
			if client, err = all.replace(ctx, run); client == nil {
				return err
			}
		}

		if err := all.serve(ctx, run, client, failures); err != nil || ctx.Err() != nil {
			return err
		}

		// If the client was stopped instead, the hub is a new one, in which the numbers start over.
		if errors.Is(context.Cause(client.reading), errClosed) {
			failures.addClosed(client)
		} else {
			failures.forgetAbandoned()
		}

		isResumed = false
	}
}

// replace ends a partition's client, if it has one, and hands out another. It returns none if ctx is canceled first.
func (all *clients) replace(ctx context.Context, run *driver.Run) (*PartitionClient, error) {
	// Like the SDK, never give a program two open clients of a partition.
	if previous := all.of(run.ID); previous != nil {
		previous.end(errReplaced)
		if !awaitClosed(ctx, run, previous) {
			return nil, context.Cause(ctx)
		}
	}

	generation, err := generationFor(ctx, all.hub, run)
	if err != nil {
		return nil, err
	}

	client := newPartitionClient(run, generation, all.settings)
	all.mu.Lock()
	all.latest[run.ID] = client
	all.mu.Unlock()

	defer client.work.pause()()
	defer run.Time(driver.Timed{
		Purpose: "take the partition's client", Remedy: "call NextPartitionClient in a loop, until it returns nil",
		Began: time.Now(),
	})()

	select {
	case all.next <- client:
		return client, nil
	case <-ctx.Done():
		client.end(errReplaced)
		_ = client.Close(ctx)

		return nil, context.Cause(ctx)
	}
}

// awaitClosed waits until the program has closed an earlier client. It reports false if ctx is canceled first.
func awaitClosed(ctx context.Context, run *driver.Run, previous *PartitionClient) bool {
	defer run.Time(driver.Timed{
		Purpose: "close the partition's previous client", Remedy: "close a client after any error", Began: time.Now(),
	})()

	select {
	case <-previous.closed:
		return true
	case <-ctx.Done():
		return false
	}
}

// serve gives a client its events, and stores its checkpoints, until the run is over or another client is due.
func (all *clients) serve(
	ctx context.Context, run *driver.Run, client *PartitionClient, failures *runFailures,
) error {
	all.start(newReader(ctx, run, client, all, failures).read)
	all.start(func() { stopAtDrain(ctx, run, client) })

	// A drain does not end this wait. The program may be handling a batch, or saving its state.
	stopTiming := failures.timeClient()
	isClosed := client.storeUntil(run, client.closed, failures)
	stopTiming()

	if !isClosed {
		all.endIfLate(run, client)
		awaitBatch(run, client)

		return nil
	}

	// As with the SDK, a program can still checkpoint after it has closed its client, while the partition stays.
	reopenAt, linkErr := client.outcome()
	waiting, cancel := context.WithDeadline(ctx, reopenAt)
	defer cancel()

	if client.storeUntil(run, waiting.Done(), failures) {
		client.end(errTooLate)
	}

	// The member knows why the run has ended.
	if ctx.Err() != nil {
		return nil
	}

	return linkErr
}

// stopAtDrain stops a client when its partition drains, and says so if the program then keeps it waiting for nothing.
// If the program has a batch, its workTimer decides when that has taken too long. If it waits for a checkpoint, it is
// not to blame.
func stopAtDrain(ctx context.Context, run *driver.Run, client *PartitionClient) {
	select {
	case <-ctx.Done():
	case <-client.closed:
		return
	}

	why := context.Cause(ctx)
	if !errors.Is(why, balancer.ErrDraining) {
		return
	}

	client.move()

	select {
	case <-time.After(closePatience):
	case <-client.closed:
		return
	case <-run.Owned.Done():
		return
	}

	if !client.currentBatch().isOpen && !client.hasPending() {
		run.Log.Warn("waiting until the program closes the partition's client",
			zap.String("partition", run.ID), zap.String("reason", why.Error()),
			zap.String("remedy", "close the client as soon as ReceiveEvents fails, and not only after Run has returned"))
	}
}

// endIfLate ends the client of a run that is over, if that is the program's fault.
//
// It then waits until the client is closed, so that the member treats it like any handler that hangs: the planner gives
// the partition to another member, and the liveness probe fails after a minute.
func (all *clients) endIfLate(run *driver.Run, client *PartitionClient) {
	why := context.Cause(run.Owned)
	if !errors.Is(why, balancer.ErrDrainTimeout) && !errors.Is(why, balancer.ErrStalled) {
		return
	}

	client.end(why)

	select {
	case <-client.closed:
	case <-all.stopped:
	}
}

// awaitBatch gives the program most of the stop timeout to finish its batch. If the lease is in doubt for only
// a moment, and the partition has to move just then, the member releases it as soon as its handler has returned.
//
// A longer batch is not waited for. The handler would count as hung, although the program may only be waiting for etcd.
func awaitBatch(run *driver.Run, client *PartitionClient) {
	limit := time.After(run.StopTimeout * 3 / 4)

	for client.currentBatch().isOpen {
		select {
		case <-client.changed:
		case <-client.closed:
			return
		case <-limit:
			return
		}
	}
}

// departed implements [driver.Config].Departed.
func (all *clients) departed(id string) {
	if client := all.of(id); client != nil {
		client.end(errDeparted)
	}
}

// queryHub returns the hub's partitions. If the hub has been recreated, it stops the clients of the earlier one.
//
// The SDK reconnects such a link silently, at its old sequence number. Its client may thus have passed over events of
// the new hub. But its checkpoints state the old generation, so the next client starts at the first event.
func (all *clients) queryHub(ctx context.Context) ([]string, error) {
	properties, err := all.hub.HubProperties(ctx, time.Now())
	if err != nil {
		return nil, err
	}

	for _, client := range all.list() {
		if areOtherHubs(client.generation, all.hub.Generation()) {
			client.move()
		}
	}

	return properties.PartitionIDs, nil
}

// of returns a partition's latest client, or nil.
func (all *clients) of(id string) *PartitionClient {
	all.mu.Lock()
	defer all.mu.Unlock()

	return all.latest[id]
}

func (all *clients) list() []*PartitionClient {
	all.mu.Lock()
	defer all.mu.Unlock()

	return slices.Collect(maps.Values(all.latest))
}

// start calls f in a goroutine. A handler has less time to return than a hub may need to close a link, so only stop
// waits for it.
func (all *clients) start(f func()) {
	// This fails only while stop is waiting, when all runs are over.
	if !all.goroutines.TryAcquire(1) {
		return
	}

	go func() {
		defer all.goroutines.Release(1)

		f()
	}()
}

// stop ends all clients after the member has left, and waits until their links are closed.
func (all *clients) stop() error {
	close(all.stopped)
	for _, client := range all.list() {
		client.end(errStopped)
	}

	// The SDK ignores a context while it waits for another link of its connection.
	const limit = closeTimeout + time.Second
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()

	if all.goroutines.Acquire(ctx, allGoroutines) != nil {
		return fmt.Errorf("the links to the event hub have not closed within %v: close its client to end them", limit)
	}

	return nil
}
