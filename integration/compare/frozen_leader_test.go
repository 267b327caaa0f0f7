package compare_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/lease"
)

const (
	frozenLocks      = 8
	frozenCandidates = 3
	frozenTTL        = 10 * time.Second

	// A leader that has resumed sends its last revocations 7 s later, and a holder notices at its next renewal.
	frozenAftermath = 7*time.Second + frozenTTL/2
)

// benchFrozenLeader pauses etcd's leader under the locks of Tenure and of etcd's own library, and counts their
// overlaps.
func benchFrozenLeader(t *testing.T, m mode) figures {
	etcd := etcdtest.StartProcesses(t, 3, etcdtest.Defaults)

	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()

	// Each candidate has its own client, as it would in its own process.
	start := func(name string, campaign func(context.Context, *clientv3.Client, string, *lockUsers)) *lockUsers {
		users := &lockUsers{holders: make(map[string]int)}
		for i := range frozenLocks * frozenCandidates {
			client := etcd.Client(t, func(config *clientv3.Config) {
				config.DialKeepAliveTime = 10 * time.Second
				config.DialKeepAliveTimeout = 3 * time.Second
			})

			running.Go(func() { campaign(ctx, client, fmt.Sprintf("/%s/%d", name, i%frozenLocks), users) })
		}

		return users
	}

	ours := start("tenure", leadWithTenure)
	theirs := start("mutex", leadWithMutex)

	for range pick(m, 20, 1) {
		require.Eventually(t, func() bool { return ours.areSettled() && theirs.areSettled() }, time.Minute, time.Second)

		leader := etcd.Leader()
		etcd.Pause(leader)
		<-time.After(frozenTTL + 2*time.Second)
		etcd.Resume(leader)
		<-time.After(frozenAftermath)

		ours.endPause()
		theirs.endPause()
	}

	a := ours.counts()
	b := theirs.counts()

	return figures{
		"pauses":   counts(a.pauses, b.pauses),
		"overlaps": counts(a.overlaps, b.overlaps),
		"stops":    counts(a.stops, b.stops),
	}
}

func leadWithTenure(ctx context.Context, client *clientv3.Client, key string, users *lockUsers) {
	// Lead fails only because of its configuration, and the locks would then never be settled.
	_ = lease.Lead(ctx, client, key, func(ctx context.Context, _ *lease.Lock) error {
		users.hold(key, ctx.Done())
		return nil
	}, &lease.LockOptions{LeaseTTL: frozenTTL, Logger: zap.NewNop()})
}

func leadWithMutex(ctx context.Context, client *clientv3.Client, key string, users *lockUsers) {
	for ctx.Err() == nil {
		session, err := concurrency.NewSession(client, concurrency.WithTTL(int(frozenTTL/time.Second)),
			concurrency.WithContext(ctx))
		if err != nil {
			continue
		}

		if concurrency.NewMutex(session, key).Lock(ctx) == nil {
			users.hold(key, session.Done())
		}

		_ = session.Close() // This releases the lock. Otherwise the lease expires.
	}
}

// lockUsers observes the holders of one library's locks.
type lockUsers struct {
	mu          sync.Mutex
	holders     map[string]int // by key
	total       lockCounts
	hasOverlaps bool // since the last pause has ended
}

type lockCounts struct{ pauses, overlaps, stops float64 }

// hold works until lost is closed, and then needs a while to stop.
func (u *lockUsers) hold(key string, lost <-chan struct{}) {
	u.mu.Lock()
	u.holders[key]++
	if u.holders[key] > 1 {
		u.total.overlaps++
		u.hasOverlaps = true
	}

	u.mu.Unlock()

	<-lost
	<-time.After(frozenTTL / 20)

	u.mu.Lock()
	defer u.mu.Unlock()

	u.holders[key]--
	u.total.stops++
}

// areSettled reports whether each lock has one holder.
func (u *lockUsers) areSettled() bool {
	u.mu.Lock()
	defer u.mu.Unlock()

	for _, holders := range u.holders {
		if holders != 1 {
			return false
		}
	}

	return len(u.holders) == frozenLocks
}

func (u *lockUsers) endPause() {
	u.mu.Lock()
	defer u.mu.Unlock()

	if u.hasOverlaps {
		u.total.pauses++
		u.hasOverlaps = false
	}
}

func (u *lockUsers) counts() lockCounts {
	u.mu.Lock()
	defer u.mu.Unlock()

	return u.total
}
