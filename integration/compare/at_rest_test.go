package compare_test

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/record"
)

// Measures of etcd clients.
const (
	etcdTime       = "CPU time of etcd"
	clientsTime    = "CPU time of all clients"
	clientRequests = "requests per client"
	newLeases      = "leases granted"
	newRevisions   = "revisions of etcd"
)

// startClients starts etcd clients and returns a function that stops them. The starts are spread over one renewal
// interval. Clients that start together would renew together, which more than halves etcd's load because it wakes up
// once for many of them.
type startClients func(t *testing.T, a *apart, n int) (stop func())

// startMembers starts a group of n members with two partitions each.
func startMembers(t *testing.T, a *apart, n int) (stop func()) {
	t.Helper()
	g := newGroup(t, a.store, a.endpoints, groupOf("scale"), 2*n, usualTTL)
	g.mirror.Close() // It would use as much CPU time as several members.
	spread(n, func(int) { g.add(1) })
	awaitEven(t, a.client, 2*n, n)
	awaitRest(t, a.client)
	return g.end
}

// startMembersAndElect is startMembers, followed by a restart of etcd. That is an election, so each member puts a
// holdover.
func startMembersAndElect(t *testing.T, a *apart, n int) (stop func()) {
	t.Helper()
	stop = startMembers(t, a, n)

	a.etcd.Kill(0)
	a.etcd.Restart(0)

	// Each holdover comes with an anchor.
	prefix := record.Keys{Prefix: record.DefaultPrefix}.Key(groupOf("scale"), record.KindHoldover, "")
	require.Eventually(t, func() bool {
		found, err := a.client.Get(t.Context(), prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
		return err == nil && found.Count == int64(2*n)
	}, time.Minute, time.Second)

	awaitRest(t, a.client)
	return stop
}

// startBareClients starts clients that only keep a lease alive and read a key after each renewal, which is all that
// Tenure's guarantees require.
func startBareClients(t *testing.T, a *apart, n int) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	spread(n, func(i int) {
		client, key := etcdtest.NewClient(t, a.endpoints), "/bare/"+strconv.Itoa(i)
		running.Go(func() {
			if err := keepBareLease(ctx, client, key); ctx.Err() == nil {
				assert.NoError(t, err)
			}
		})
	})
	awaitRest(t, a.client)
	return func() {
		cancel()
		running.Wait()
	}
}

// keepBareLease attaches a key to a lease and renews the lease until ctx is canceled.
func keepBareLease(ctx context.Context, client *clientv3.Client, key string) error {
	granted, err := client.Grant(ctx, int64(usualTTL.Seconds()))
	if err != nil {
		return err
	}
	if _, err = client.Put(ctx, key, "", clientv3.WithLease(granted.ID)); err != nil {
		return err
	}
	renewals, err := pb.NewLeaseClient(client.ActiveConnection()).LeaseKeepAlive(ctx)
	if err != nil {
		return err
	}
	for due := time.Tick(usualTTL / 3); ; {
		select {
		case <-due:
		case <-ctx.Done():
			return ctx.Err()
		}
		if err := renewals.Send(&pb.LeaseKeepAliveRequest{ID: int64(granted.ID)}); err != nil {
			return err
		}
		if _, err := renewals.Recv(); err != nil {
			return err
		}
		if _, err := client.Get(ctx, key); err != nil {
			return err
		}
	}
}

// startPause is the minimum interval between client starts. If thousands start within seconds, lease grants time out.
const startPause = 20 * time.Millisecond

// spread calls start n times, evenly spaced over at least one renewal interval.
func spread(n int, start func(i int)) {
	var starting sync.WaitGroup
	defer starting.Wait()
	due := time.NewTicker(max(usualTTL/3/time.Duration(n), startPause))
	defer due.Stop()
	for i := range n {
		<-due.C
		starting.Go(func() { start(i) })
	}
}

// measureClients measures n clients and their etcd for the given duration. CPU times are in percent of a CPU.
func measureClients(t *testing.T, start startClients, n int, length time.Duration) measures {
	t.Helper()
	var results measures
	t.Run("clients", func(t *testing.T) { // its cleanup closes all clients and etcd
		a := newApart(t)
		defer start(t, a, n)()
		before := a.metrics(t)
		time.Sleep(length) // This is the measurement. There is no event to wait for.
		after := a.metrics(t)
		seconds := after.at.Sub(before.at).Seconds()
		results = measures{
			etcdTime:       100 * after.since(before, "process_cpu_seconds_total", "") / seconds,
			clientsTime:    100 * (after.ours - before.ours) / seconds,
			clientRequests: after.since(before, "grpc_server_msg_received_total", "") / seconds / float64(n),
			newLeases:      after.since(before, "etcd_debugging_lease_granted_total", ""),
			newRevisions:   after.since(before, "etcd_debugging_mvcc_current_revision", ""),
		}
	})
	return results
}

// benchRest compares members at rest with bare clients.
func benchRest(t *testing.T, m mode) figures {
	return compareAtRest(t, m, startMembers, startBareClients)
}

// benchRestAfterElection compares members that have holdovers with members that have none.
func benchRestAfterElection(t *testing.T, m mode) figures {
	return compareAtRest(t, m, startMembersAndElect, startMembers)
}

func compareAtRest(t *testing.T, m mode, ours, baseline startClients) figures {
	clients := func(start startClients) candidate {
		return func(t *testing.T) measures {
			return measureClients(t, start, pick(m, 400, 50), pick(m, 2*usualTTL, usualTTL/3))
		}
	}

	s := interleave(t, m.longRounds(), clients(ours), clients(baseline))
	return figures{
		"etcd":     lessIsBetter(s[0][etcdTime], s[1][etcdTime]),
		"clients":  lessIsBetter(s[0][clientsTime], s[1][clientsTime]),
		"requests": lessIsBetter(s[0][clientRequests], s[1][clientRequests]),
	}
}

// TestGroup_IdleCost measures the clients that TENURE_AT_REST describes in JSON, and prints a line of results for "make
// bench-before". An idle group must lose no lease and write nothing, however long it runs.
func TestGroup_IdleCost(t *testing.T) {
	text := os.Getenv("TENURE_AT_REST")
	if text == "" {
		testkit.SkipUnlessSoak(t) // It keeps 2,000 members idle for minutes.
		text = fmt.Sprintf(`{"Members":2000,"For":%q}`, testkit.SoakDuration(t, time.Minute))
	}
	var size struct {
		Members, Bare int    // one of them is 0
		For           string // a duration
	}
	require.NoError(t, json.Unmarshal([]byte(text), &size))
	length, err := time.ParseDuration(size.For)
	require.NoError(t, err)
	start, n := startMembers, size.Members
	if size.Bare > 0 {
		start, n = startBareClients, size.Bare
	}
	r := measureClients(t, start, n, length)
	fmt.Printf("FIGURES %.2f %.2f %.2f\n", r[etcdTime], r[clientsTime], r[clientRequests])
	assert.Zero(t, r[newLeases], "clients lost their leases and were granted new ones")
	assert.Zero(t, r[newRevisions], "records have changed")
}
