//go:build integration

package sicknode

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/retry"
)

// subjects are the kinds of work that must go on. Each starts its processes, and schedules its steps and checks.
var subjects = map[string]func(*fleet){
	"member":   runMembers,
	"lock":     runLocks,
	"store":    runStores,
	"start":    runStarts,
	"handover": runHandOvers,
}

// paces are the intervals between checkpoints. Whether a retry resonates with the client's rotation depends on the
// process's other requests, so each process has another pace.
var paces = []time.Duration{time.Hour, 5 * time.Second, time.Second}

// Three members, each the planner of its own group, handle two partitions. No handler may stop.
func runMembers(f *fleet) {
	for i, pace := range paces {
		id := fmt.Sprint("member", i)
		m := member{id: id, group: tenure.NewGroup("orders", id), partitions: []string{"0", "1"}}

		m.handle = func(ctx context.Context, p *balancer.Partition) error {
			f.unstarted.Add(-1)
			for n := p.Position().SequenceNumber() + 1; retry.Sleep(ctx, pace) == nil; n++ {
				done := f.journal.measure("checkpoint")
				err := p.Checkpoint(tenure.At(n))
				done()

				if err != nil {
					f.journal.failUnlessStopped(f.ctx, "failed: checkpoint of "+id, err)
				}
			}

			f.journal.failUnlessStopped(f.ctx, "stopped: handler of "+id, context.Cause(ctx))
			return nil
		}

		// The quietest and the busiest member have a grace. It is short, so its lease has little time to spare.
		if i != 1 {
			m.grace = 2 * time.Second
			checkGraceSurvives(f, m)
		}

		f.unstarted.Add(int32(len(m.partitions)))
		f.startMember(f.ctx, m)
	}
}

// checkGraceSurvives compares a member's grace record before and after the fault. The member would replace a record
// that has expired, so its mere existence proves nothing.
func checkGraceSurvives(f *fleet, m member) {
	createRevision := func() int64 {
		response, err := f.observer.Get(f.ctx, record.Keys{Prefix: prefix}.Key(m.group, record.KindGrace, m.id))
		require.NoError(f.t, err)

		if len(response.Kvs) == 0 {
			return 0
		}

		return response.Kvs[0].CreateRevision
	}

	var original int64
	f.before = append(f.before, func() {
		original = createRevision()
		require.NotZero(f.t, original, "%s has no grace record before the fault", m.id)
	})

	f.after = append(f.after, func() {
		if createRevision() != original {
			f.journal.failf("expired: grace of %s", m.id)
		}
	})
}

// Three processes each hold a lock, and do nothing else. No lock may be lost.
func runLocks(f *fleet) {
	for i := range 3 {
		name := fmt.Sprint("holder", i)

		f.unstarted.Add(1)
		f.startCandidate(f.ctx, name, name, func(ctx context.Context) {
			f.unstarted.Add(-1)
			<-ctx.Done()
			f.journal.failUnlessStopped(f.ctx, "stopped: lock of "+name, context.Cause(ctx))
		})
	}
}

// Three checkpoint stores are called as by the Processor of an SDK, with one partition each. Every call must succeed.
func runStores(f *fleet) {
	for i, pace := range paces {
		name := fmt.Sprint("store", i)

		f.unstarted.Add(1)
		f.startProcess(f.ctx, name, func(client *clientv3.Client) error {
			store, err := etcdstore.NewCheckpointStore(f.ctx, client,
				&etcdstore.CheckpointStoreOptions{LeaseTTL: ttl, Logger: f.journal.logger(name), Clock: testkit.Clock()})
			if err != nil {
				return err
			}

			p := processor{fleet: f, store: store, group: tenure.NewGroup("orders", name)}
			p.run(pace)

			return store.Close(context.Background())
		})
	}
}

// processor stands for the Processor of an SDK.
type processor struct {
	fleet *fleet
	store *etcdstore.CheckpointStore
	group tenure.Group
}

func (p processor) run(pace time.Duration) {
	f := p.fleet

	p.claim()
	f.unstarted.Add(-1)

	var reading sync.WaitGroup
	defer reading.Wait()

	reading.Go(func() { f.journal.failUnlessStopped(f.ctx, "stopped: reader", p.read(pace)) })

	for retry.Sleep(f.ctx, 10*time.Second) == nil {
		if wasOwner := p.claim(); !wasOwner {
			f.journal.failUnlessStopped(f.ctx, "stopped: ownership", tenure.ErrLeaseGone)
		}
	}
}

// claim lists the ownerships and claims the partition. It reports whether the listing had the processor as the owner.
func (p processor) claim() (wasOwner bool) {
	f := p.fleet
	defer f.journal.measure("list and claim")()

	claim := tenure.Ownership{Group: p.group, PartitionID: "0", OwnerID: "processor"}
	listed, listErr := p.store.ListOwnership(f.ctx, p.group)
	if len(listed) > 0 {
		claim.ETag = listed[0].ETag
		wasOwner = listed[0].OwnerID == claim.OwnerID
	}

	if won, err := p.store.ClaimOwnership(f.ctx, []tenure.Ownership{claim}); len(won) == 0 {
		f.journal.failUnlessStopped(f.ctx, "failed: claim", cmp.Or(listErr, err))
	}

	return wasOwner
}

// read writes checkpoints until one fails, or the fleet stops.
func (p processor) read(pace time.Duration) error {
	f := p.fleet
	_, err := p.store.ListCheckpoints(f.ctx, p.group)

	for n := int64(0); err == nil && retry.Sleep(f.ctx, pace) == nil; n++ {
		done := f.journal.measure("store checkpoint")
		err = p.store.UpdateCheckpoint(f.ctx, tenure.Checkpoint{Group: p.group, PartitionID: "0", Position: tenure.At(n)})
		done()
	}

	return err
}

// Three commands and three members start during the fault. A command does not wait for etcd, and must connect. Each
// member must get its partition.
func runStarts(f *fleet) {
	for _, at := range []time.Duration{3 * time.Second, 6 * time.Second, 9 * time.Second} {
		f.at(at, func() { connectCommand(f) })
	}

	for i, at := range []time.Duration{4 * time.Second, 12 * time.Second, 20 * time.Second} {
		id := fmt.Sprint("newcomer", i)
		m := member{id: id, group: tenure.NewGroup("orders", id), partitions: []string{"0"}}

		var started func()
		m.handle = func(ctx context.Context, _ *balancer.Partition) error {
			started()
			<-ctx.Done()
			f.journal.failUnlessStopped(f.ctx, "stopped: handler of "+id, context.Cause(ctx))

			return nil
		}

		f.at(at, func() {
			started = f.journal.measure("start")
			f.startMember(f.ctx, m)
		})

		// A member that never starts counts with the time that it has waited.
		f.after = append(f.after, func() { started() })
	}
}

func connectCommand(f *fleet) {
	defer f.journal.measure("command")()

	client, err := f.connect("command", f.settings())
	if err != nil {
		f.journal.failf("failed: command: %v", err)
		return
	}

	_ = client.Close() // It has written nothing.
}
