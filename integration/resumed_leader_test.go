//go:build integration

package integration_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// TestResumedLeaders counts how often etcd revokes leases early. It pauses etcd's leader for longer than the TTL and
// renews leases with its successor, confirming each renewal with a read in the same Raft term. Then the former leader
// resumes. The test does not use Tenure: it shows why guarantee G2 needs holdovers.
func TestResumedLeaders(t *testing.T) {
	testkit.SkipUnlessSoak(t) // A trial takes six seconds.
	trials := testkit.SoakTrials(t, 1)
	etcd := etcdtest.StartProcessesOf(t, memberBinary(t), 3, etcdtest.Defaults, func(cfg *embed.Config) {
		cfg.TickMs, cfg.ElectionMs = 50, 500
	})
	early := 0
	for range trials {
		if ended := pauseLeader(t, etcd); ended > 0 {
			early++
		}
	}
	fmt.Printf("leases ended early in %d of %d trials\n", early, trials)
}

// pauseLeader pauses and resumes the leader, and returns how many of five leases were revoked early.
func pauseLeader(t *testing.T, etcd *etcdtest.Processes) (early int) {
	t.Helper()
	leader := etcd.Leader()
	client := etcdtest.NewClient(t, slices.Delete(etcd.Endpoints(), leader, leader+1))
	defer func() { require.NoError(t, client.Close()) }()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	ended := make([]bool, 5)
	var renewing sync.WaitGroup
	for i := range ended {
		granted, err := client.Grant(ctx, int64(ttl/time.Second))
		require.NoError(t, err)
		renewing.Go(func() { ended[i] = endsEarly(ctx, client, granted.ID) })
	}
	etcd.Pause(leader)
	testkit.Sleep(t, 2*ttl)
	etcd.Resume(leader)
	testkit.Sleep(t, ttl)
	cancel()
	renewing.Wait()
	for _, one := range ended {
		if one {
			early++
		}
	}
	return early
}

// endsEarly renews a lease until it is gone, and reports whether that happened within a TTL of the last confirmed
// renewal.
func endsEarly(ctx context.Context, client *clientv3.Client, id clientv3.LeaseID) bool {
	var confirmed time.Time // when the latest confirmed renewal was sent
	again := time.NewTicker(ttl / 20)
	defer again.Stop()
	for {
		sent := time.Now()
		attempt, cancel := context.WithTimeout(ctx, ttl/4)
		renewed, err := client.KeepAliveOnce(attempt, id)
		if err == nil {
			read, readErr := client.Get(attempt, "confirmed")
			if readErr == nil && read.Header.RaftTerm == renewed.RaftTerm {
				confirmed = sent
			}
		}
		cancel()
		if errors.Is(err, rpctypes.ErrLeaseNotFound) {
			return time.Since(confirmed) < ttl
		}
		select {
		case <-again.C:
		case <-ctx.Done():
			return false
		}
	}
}
