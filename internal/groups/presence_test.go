package groups

import (
	"context"
	"crypto/rand"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/integration/testkit/network"
	"github.com/tenure-go/tenure/internal/record"
)

func memberNamed(owner, instance string) MemberRecord {
	return MemberRecord{OwnerID: owner, Instance: instance, Weight: 1, StartedAt: aTime}
}

// startMember starts a store that can join, with a separate lease.
func startMember(t *testing.T, client *clientv3.Client, ttl time.Duration) *stores {
	t.Helper()
	return startStore(t, client, harness.StartKeeper(t, client, ttl), nil)
}

func join(t *testing.T, s *stores, group tenure.Group, member MemberRecord) *Presence {
	t.Helper()
	p, err := s.Join(harness.Context(t), group, Stream, member)
	require.NoError(t, err)
	return p
}

// recordAt returns the record at a key, nil if there is none.
func recordAt(t *testing.T, client *clientv3.Client, key string) *mvccpb.KeyValue {
	t.Helper()
	resp, err := client.Get(harness.Context(t), key)
	require.NoError(t, err)
	if len(resp.Kvs) == 0 {
		return nil
	}
	return resp.Kvs[0]
}

// awaitRecord waits until done returns true for the record at a key, which is nil while there is none.
func awaitRecord(
	t *testing.T, client *clientv3.Client, key string, done func(*mvccpb.KeyValue) bool,
) {
	t.Helper()
	ctx, cancel := context.WithCancel(harness.Context(t))
	defer cancel()
	resp, err := client.Get(ctx, key)
	require.NoError(t, err)
	var found *mvccpb.KeyValue
	if len(resp.Kvs) > 0 {
		found = resp.Kvs[0]
	}
	if done(found) {
		return
	}
	for changes := range client.Watch(ctx, key, clientv3.WithRev(resp.Header.Revision+1)) {
		require.NoError(t, changes.Err())
		for _, e := range changes.Events {
			found = e.Kv
			if e.Type == mvccpb.DELETE {
				found = nil
			}
			if done(found) {
				return
			}
		}
	}
	t.Fatalf("%s stays as it is", key)
}

func isGone(kv *mvccpb.KeyValue) bool { return kv == nil }

func leaseOf(t *testing.T, s *stores) clientv3.LeaseID {
	t.Helper()
	term, err := s.Store.Session.Keeper.Term(harness.Context(t))
	require.NoError(t, err)
	return term.ID()
}

func TestJoin_RejectsInvalidMember(t *testing.T) {
	t.Parallel()
	client, group := etcdtest.Start(t).Client(t), harness.Group(t)
	s := startMember(t, client, 10*time.Second)
	const tooLarge = record.MaxSafeInteger + 1
	for field, member := range map[string]MemberRecord{
		"member.OwnerID":  {Instance: "i"},
		"member.Instance": {OwnerID: "a"},
		"member.Weight":   {OwnerID: "a", Instance: "i", Weight: -1},
		"member.Capacity": {OwnerID: "a", Instance: "i", Capacity: tooLarge},

		"member.ProcessID":      {OwnerID: "a", Instance: "i", ProcessID: -1},
		"member.ProgramVersion": {OwnerID: "a", Instance: "i", ProgramVersion: "1.4\xff"},
	} {
		_, err := s.Join(harness.Context(t), group, Stream, member)
		require.ErrorIs(t, err, tenure.ErrInvalidArgument, field)
		var argument *tenure.ArgumentError
		require.ErrorAs(t, err, &argument)
		require.Equal(t, field, argument.Field)
	}
	_, err := startStore(t, client, nil, nil).Join(harness.Context(t), group, Stream, memberNamed("a", "i"))
	require.ErrorIs(t, err, etcdstore.ErrNoKeeper)
}

// A process cannot join with the owner ID of a live one. Renewals of that one's lease show that it is alive, although
// etcd reports the TTL only in whole seconds, which hardly ever change for a short lease.
func TestJoin_RejectsLiveDuplicate(t *testing.T) {
	t.Parallel()
	fast, usual := etcdtest.Start(t), etcdtest.Start(t, etcdtest.Defaults)
	for _, test := range []struct {
		name    string
		cluster *etcdtest.Cluster
		ttl     time.Duration
	}{
		{name: "1s, with an etcd that has been made faster", cluster: fast, ttl: time.Second},
		{name: "2s, the shortest of an etcd as it comes", cluster: usual, ttl: 2 * time.Second},
		{name: "10s", cluster: usual, ttl: 10 * time.Second},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()

			// On a busy machine, a short lease can expire during the scenario. The owner ID is then free.
			const tries = 10
			for range tries {
				if refusesDuplicate(t, test.cluster.Client(t), test.ttl) {
					return
				}
			}
			t.Fatalf("the first process lost its lease in all %d tries", tries)
		})
	}
}

// refusesDuplicate joins a second process while the first is alive. It returns false if the first lost its lease in the
// meantime, which can happen on a busy machine.
func refusesDuplicate(t *testing.T, client *clientv3.Client, ttl time.Duration) bool {
	t.Helper()

	group := harness.Group(t)
	group.Name = rand.Text()

	// The first process joins, and keeps renewing its lease.
	first := startMember(t, client, ttl)
	term, err := first.Store.Session.Keeper.Term(harness.Context(t))
	require.NoError(t, err)
	require.Equal(t, ttl, term.TTL())
	join(t, first, group, memberNamed("a", "first"))
	key := first.Store.Session.Keys.Key(group, record.KindMember, "a")
	before := recordAt(t, client, key)

	// The second one tries to join with the same owner ID.
	second := startMember(t, client, 10*time.Second)
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	_, err = second.Join(ctx, group, Stream, memberNamed("a", "second"))
	after := recordAt(t, client, key)
	if term.Err() != nil {
		return false
	}

	// It is told which process has the owner ID.
	require.ErrorIs(t, err, ErrOwnerInUse)
	var inUse *OwnerInUseError
	require.ErrorAs(t, err, &inUse)
	require.Equal(t, memberNamed("a", "first"), inUse.Member)
	require.Equal(t, before, after, "the record is untouched")

	return true
}

// leftBehind puts the record of a dead process, on a lease that is not renewed.
func leftBehind(t *testing.T, client *clientv3.Client, key string, ttl int64) clientv3.LeaseID {
	t.Helper()
	granted, err := client.Grant(harness.Context(t), ttl)
	require.NoError(t, err)
	dead := memberNamed("a", "dead")
	_, err = client.Put(harness.Context(t), key, string(record.Encode(dead)), clientv3.WithLease(granted.ID))
	require.NoError(t, err)
	return granted.ID
}

func TestJoin_WaitsForDeadDuplicate(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits for real leases.
	t.Parallel()
	client, group := etcdtest.Start(t).Client(t), harness.Group(t)
	s := startMember(t, client, 10*time.Second)
	key := s.Store.Session.Keys.Key(group, record.KindMember, "a")
	for _, ttl := range []int64{1, 2, 4} {
		leftBehind(t, client, key, ttl)
		before := recordAt(t, client, key)
		p := join(t, s, group, memberNamed("a", "next"))
		after := recordAt(t, client, key)
		require.Equal(t, after.CreateRevision, after.ModRevision)
		require.Greater(t, after.CreateRevision, before.ModRevision+1, "it was gone in between")
		require.NoError(t, p.Leave(harness.Context(t)))
	}
}

// TestJoin_DoesNotMistakeElectionForRenewal makes etcd reset a dead process's lease to its full TTL, as every new
// leader does, while another process waits for it to expire.
func TestJoin_DoesNotMistakeElectionForRenewal(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits for real elections.
	t.Parallel()
	cluster, group := etcdtest.Start(t), harness.Group(t)
	client := cluster.Client(t, network.FastReconnect)
	lines := make(lineChannel, 100)
	log := zap.New(zapcore.NewCore(zapcore.NewJSONEncoder(zap.NewProductionEncoderConfig()), lines, zap.InfoLevel))
	s := startStore(t, client, harness.StartKeeper(t, client, 10*time.Second), &etcdstore.Options{Logger: log})
	key := s.Store.Session.Keys.Key(group, record.KindMember, "a")
	id := leftBehind(t, client, key, 5)
	var err error
	var joining sync.WaitGroup
	joining.Go(func() { _, err = s.Join(harness.Context(t), group, Stream, memberNamed("a", "next")) })
	for line := range lines {
		if strings.Contains(line, "waiting to see whether its process is alive") {
			break
		}
	}
	awaitTTL(t, client, id, func(ttl int64) bool { return ttl <= 2 })
	cluster.Node(0).Restart()
	awaitTTL(t, client, id, func(ttl int64) bool { return ttl >= 4 })
	joining.Wait()
	require.NoError(t, err)
	require.Equal(t, int64(leaseOf(t, s)), recordAt(t, client, key).Lease)
}

// awaitTTL waits until done returns true for the remaining TTL of a lease, in whole seconds.
func awaitTTL(t *testing.T, client *clientv3.Client, id clientv3.LeaseID, done func(int64) bool) {
	t.Helper()
	require.Eventually(t, func() bool {
		left, err := client.TimeToLive(harness.Context(t), id)
		return err == nil && done(left.TTL)
	}, harness.Timeout, 20*time.Millisecond)
}

func TestJoin_ReplacesCorruptOrUnleasedRecord(t *testing.T) {
	t.Parallel()
	client, group := etcdtest.Start(t).Client(t), harness.Group(t)
	s := startMember(t, client, 10*time.Second)
	key := s.Store.Session.Keys.Key(group, record.KindMember, "a")
	granted, err := client.Grant(harness.Context(t), 600)
	require.NoError(t, err)
	mirrored := memberNamed("a", "mirrored")
	for _, there := range []clientv3.Op{
		clientv3.OpPut(key, `{"owner_id":`, clientv3.WithLease(granted.ID)),
		clientv3.OpPut(key, `{"owner_id":7}`),
		clientv3.OpPut(key, string(record.Encode(mirrored))),
	} {
		_, err := client.Do(harness.Context(t), there)
		require.NoError(t, err)
		before := recordAt(t, client, key)
		p := join(t, s, group, memberNamed("a", "i"))
		after := recordAt(t, client, key)
		require.Equal(t, before.Version+1, after.Version, "in its place, with nothing in between")
		require.Equal(t, int64(leaseOf(t, s)), after.Lease)
		require.NoError(t, p.Leave(harness.Context(t)))
	}
}

func TestPresence_UpdateRecreatesDeletedRecord(t *testing.T) {
	t.Parallel()
	client, group := etcdtest.Start(t).Client(t), harness.Group(t)
	s := startMember(t, client, 10*time.Second)
	key := s.Store.Session.Keys.Key(group, record.KindMember, "a")
	p := join(t, s, group, memberNamed("a", "i"))
	_, err := client.Delete(harness.Context(t), key)
	require.NoError(t, err)
	require.NoError(t, p.Update(harness.Context(t), func(*MemberRecord) {}))
	found := recordAt(t, client, key)
	require.Equal(t, int64(leaseOf(t, s)), found.Lease)

	_, err = client.Delete(harness.Context(t), key)
	require.NoError(t, err)
	other := startMember(t, client, 10*time.Second)
	join(t, other, group, memberNamed("a", "faster"))
	err = p.Update(harness.Context(t), func(*MemberRecord) {})
	require.ErrorIs(t, err, ErrOwnerInUse)
	var inUse *OwnerInUseError
	require.ErrorAs(t, err, &inUse)
	require.Equal(t, "faster", inUse.Member.Instance)
	require.NoError(t, p.Leave(harness.Context(t)))
	require.Equal(t, int64(leaseOf(t, other)), recordAt(t, client, key).Lease, "another's record is not touched")
}

// TestPresence_MovesToNewLeaseBeforePartitions stops etcd for longer than the lease TTL and restarts it. The member's
// record must exist at every revision. Otherwise the others would attribute its partitions to an owner that is not a
// member.
func TestPresence_MovesToNewLeaseBeforePartitions(t *testing.T) {
	t.Parallel()
	cluster, group := etcdtest.Start(t), harness.Group(t)
	client := cluster.Client(t)
	s := startMember(t, client, 4*time.Second)
	p := join(t, s, group, memberNamed("a", "i"))
	gone := join(t, s, group, memberNamed("b", "i"))
	require.NoError(t, gone.Leave(harness.Context(t)))
	won := claimAll(t, s, harness.Claims(group, "a", harness.Partitions(20)))
	old, err := s.Store.Session.Keeper.Term(harness.Context(t))
	require.NoError(t, err)
	canary, err := client.Put(harness.Context(t), "/canary", "", clientv3.WithLease(old.ID()))
	require.NoError(t, err)
	cluster.Node(0).Stop()
	<-old.Done()
	cluster.Node(0).Restart()
	id := leaseOf(t, s)
	require.NotEqual(t, old.ID(), id)

	var moved []string
	ctx, cancel := context.WithCancel(harness.Context(t))
	defer cancel()
	for resp := range client.Watch(ctx, "/", clientv3.WithRange("0"), clientv3.WithRev(canary.Header.Revision+1)) {
		require.NoError(t, resp.Err())
		for _, e := range resp.Events {
			if string(e.Kv.Key) == "/canary" {
				cancel() // the old lease was revoked
				break
			}
			require.Equal(t, mvccpb.PUT, e.Type)
			require.Equal(t, int64(id), e.Kv.Lease)
			if !strings.Contains(string(e.Kv.Key), "/notice/") {
				moved = append(moved, string(e.Kv.Key))
			}
		}
	}
	require.Len(t, moved, 1+len(won))
	require.Equal(t, s.Store.Session.Keys.Key(group, record.KindMember, "a"), moved[0])
	require.NoError(t, p.Update(harness.Context(t), func(m *MemberRecord) { m.Weight = 2 }))
	require.NoError(t, p.Leave(harness.Context(t)))
	require.Nil(t, recordAt(t, client, moved[0]))
}

// TestPresence_YieldsToSuccessorAfterExpiry disconnects a member until its lease has expired and another process has
// joined with its owner id.
func TestPresence_YieldsToSuccessorAfterExpiry(t *testing.T) {
	t.Parallel()
	cluster, group := etcdtest.Start(t), harness.Group(t)
	direct := cluster.Client(t)
	proxy := faultproxy.New(t, cluster.Node(0).Address())
	s := startMember(t, etcdtest.NewClient(t, []string{"http://" + proxy.Addr()}, network.FastReconnect), time.Second)
	key := s.Store.Session.Keys.Key(group, record.KindMember, "a")
	p := join(t, s, group, memberNamed("a", "first"))
	old := leaseOf(t, s)
	proxy.Cut()
	awaitRecord(t, direct, key, isGone)
	other := startMember(t, direct, 10*time.Second)
	join(t, other, group, memberNamed("a", "second"))
	before := recordAt(t, direct, key)
	proxy.Heal(faultproxy.DropHeld)
	require.NotEqual(t, old, leaseOf(t, s))
	require.ErrorIs(t, p.Update(harness.Context(t), func(*MemberRecord) {}), ErrOwnerInUse)
	require.NoError(t, p.Leave(harness.Context(t)))
	require.Equal(t, before, recordAt(t, direct, key))
}

// TestPresence_WaitsForNewLease revokes the lease of a store whose keeper has not noticed yet.
func TestPresence_WaitsForNewLease(t *testing.T) {
	t.Parallel()
	client, group := etcdtest.Start(t).Client(t), harness.Group(t)
	s := startMember(t, client, 3*time.Second)
	key := s.Store.Session.Keys.Key(group, record.KindMember, "a")
	lose := func() clientv3.LeaseID {
		id := leaseOf(t, s)
		_, err := client.Revoke(harness.Context(t), id)
		require.NoError(t, err)
		return id
	}
	old := lose()
	p := join(t, s, group, memberNamed("a", "i"))
	require.NotEqual(t, old, leaseOf(t, s))
	old = lose()
	changes := 0
	require.NoError(t, p.Update(harness.Context(t), func(m *MemberRecord) { m.Leaving = true; changes++ }))
	require.Equal(t, 1, changes)
	require.NotEqual(t, old, leaseOf(t, s))
	found := recordAt(t, client, key)
	require.Equal(t, int64(leaseOf(t, s)), found.Lease)
	member, err := DecodeMember(found.Value)
	require.NoError(t, err)
	require.True(t, member.Leaving)
}

// unansweredPut makes call put a record at key, and drops the response.
func (d *distant) unansweredPut(t *testing.T, key string, call func()) (returned *sync.WaitGroup) {
	t.Helper()

	// Without a kind, the first request of a join would put nothing.
	_, err := d.direct.Put(harness.Context(t), d.Store.Session.Keys.Control(d.group, controlKind),
		encodeKind(Stream))
	require.NoError(t, err)

	before := recordAt(t, d.direct, key)
	d.road.Proxy.CutToClient()
	returned = &sync.WaitGroup{}
	returned.Go(call)
	awaitRecord(t, d.direct, key, func(kv *mvccpb.KeyValue) bool {
		return kv != nil && (before == nil || kv.ModRevision > before.ModRevision)
	})
	return returned
}

func TestJoin_RetriesAfterLostResponse(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	key := d.Store.Session.Keys.Key(d.group, record.KindMember, "a")
	var err error
	var p *Presence
	returned := d.unansweredPut(t, key, func() {
		p, err = d.Join(harness.Context(t), d.group, Stream, memberNamed("a", "i"))
	})
	d.road.LoseConnection()
	returned.Wait()
	require.NoError(t, err)
	require.Equal(t, int64(1), recordAt(t, d.direct, key).Version, "the second copy changed nothing")
	require.NoError(t, p.Leave(harness.Context(t)))
	require.Nil(t, recordAt(t, d.direct, key))
}

// TestJoin_OwnAbandonedRecordIsNotDuplicate abandons a join that etcd has applied. Its record is on a lease that the
// same process renews.
func TestJoin_OwnAbandonedRecordIsNotDuplicate(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	key := d.Store.Session.Keys.Key(d.group, record.KindMember, "a")
	ctx, cancel := context.WithCancel(harness.Context(t))
	defer cancel()
	var err error
	returned := d.unansweredPut(t, key, func() { _, err = d.Join(ctx, d.group, Stream, memberNamed("a", "given up")) })
	cancel()
	returned.Wait()
	require.ErrorIs(t, err, tenure.ErrOutcomeUnknown)
	d.road.LoseConnection()
	join(t, d.stores, d.group, memberNamed("a", "again"))
	require.Equal(t, int64(2), recordAt(t, d.direct, key).Version)
}

// TestPresence_LeaveAfterUnknownUpdateOutcome leaves when the record is newer than the member knows.
func TestPresence_LeaveAfterUnknownUpdateOutcome(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	key := d.Store.Session.Keys.Key(d.group, record.KindMember, "a")
	p := join(t, d.stores, d.group, memberNamed("a", "i"))
	ctx, cancel := context.WithCancel(harness.Context(t))
	defer cancel()
	var err error
	returned := d.unansweredPut(t, key, func() { err = p.Update(ctx, func(m *MemberRecord) { m.Leaving = true }) })
	cancel()
	returned.Wait()
	require.ErrorIs(t, err, tenure.ErrOutcomeUnknown)
	d.road.LoseConnection()
	require.NoError(t, p.Leave(harness.Context(t)))
	require.Nil(t, recordAt(t, d.direct, key))
}

// TestJoin_ReturnsWhenStoreCloses closes a store that is waiting for another process's lease to expire.
func TestJoin_ReturnsWhenStoreCloses(t *testing.T) {
	t.Parallel()
	client, group := etcdtest.Start(t).Client(t), harness.Group(t)
	s := startMember(t, client, 10*time.Second)
	leftBehind(t, client, s.Store.Session.Keys.Key(group, record.KindMember, "a"), 600)
	errs := make(chan error, 1)
	go func() {
		_, err := s.Join(context.Background(), group, Stream, memberNamed("a", "i"))
		errs <- err
	}()
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	_, err := s.Join(ctx, group, Stream, memberNamed("a", "ii"))
	require.ErrorIs(t, err, context.DeadlineExceeded)
	require.NoError(t, s.Close(harness.Context(t)))
	require.ErrorIs(t, <-errs, tenure.ErrClosed)
}

// A member leaves while its record is being restored and etcd does not respond. Leave still returns in time.
func TestPresence_LeaveRespectsDeadline(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	p := join(t, d.stores, d.group, MemberRecord{OwnerID: "owner", Instance: "instance"})
	before := recordAt(t, d.direct, p.key)
	d.road.Proxy.CutToClient()
	updated := make(chan error, 1)
	go func() { updated <- p.Update(harness.Context(t), func(m *MemberRecord) { m.Weight = 2 }) }()
	require.Eventually(t, func() bool {
		return recordAt(t, d.direct, p.key).ModRevision > before.ModRevision
	}, harness.Timeout, 10*time.Millisecond)
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	require.ErrorIs(t, p.Leave(ctx), context.DeadlineExceeded)
	require.Empty(t, updated, "the update is still under way")
	d.road.Deliver()
	require.NoError(t, <-updated)
	require.NoError(t, p.Leave(harness.Context(t)))
	require.Nil(t, recordAt(t, d.direct, p.key))
}

// lineChannel is a log that can be waited for.
type lineChannel chan string

func (c lineChannel) Write(line []byte) (int, error) {
	select {
	case c <- string(line):
	default:
	}
	return len(line), nil
}

func (c lineChannel) Sync() error { return nil }
