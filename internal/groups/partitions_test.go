package groups

import (
	"context"
	"fmt"
	"math/rand/v2"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/testkit/faultproxy"
	"github.com/tenure-go/tenure/internal/testkit/harness"
	"github.com/tenure-go/tenure/internal/testkit/network"
)

// revisionNow returns etcd's revision, which changes only with writes.
func revisionNow(t *testing.T, client *clientv3.Client) int64 {
	t.Helper()
	resp, err := client.Get(harness.Context(t), "/now")
	require.NoError(t, err)
	return resp.Header.Revision
}

// TestPartitionsAddedByManyAtOnceAreAllThere adds partitions from many stores concurrently, over a network that drops
// responses and connections at random. No revision of the list may lose a partition.
func TestPartitionsAddedByManyAtOnceAreAllThere(t *testing.T) {
	t.Parallel()
	const stores, rounds = 5, 8
	random := harness.Random(t)
	cluster, group := etcdtest.Start(t), harness.Group(t)
	direct := cluster.Client(t)
	proxy := faultproxy.New(t, cluster.Member(0).Address())
	before := revisionNow(t, direct)
	stop := make(chan struct{})
	var faults, adding sync.WaitGroup
	seed := random.Uint64()
	far := etcdtest.NewClient(t, []string{"http://" + proxy.Addr()}, network.FastReconnect)
	faults.Go(func() { network.Break(far, proxy, rand.New(rand.NewPCG(seed, 1)), stop) })
	want := map[string]bool{}
	for i := range stores {
		s := startStore(t, etcdtest.NewClient(t, []string{"http://" + proxy.Addr()}, network.FastReconnect), nil, nil)
		var calls [][]string
		for round := range rounds {
			ids := []string{"of all", fmt.Sprintf("of round %d", round), fmt.Sprintf("of %d in %d", i, round)}
			calls = append(calls, ids)
			for _, id := range ids {
				want[id] = true
			}
		}
		random.Shuffle(len(calls), func(a, b int) { calls[a], calls[b] = calls[b], calls[a] })
		adding.Go(func() {
			for _, ids := range calls {
				require.NoError(t, s.AddPartitions(harness.Context(t), group, ids))
			}
		})
	}
	adding.Wait()
	close(stop)
	faults.Wait()
	proxy.Heal(faultproxy.DropHeld)

	s := startStore(t, direct, nil, nil)
	key := s.Keys.Key(group, record.KindControl, controlPartitions)
	last := recordAt(t, direct, key)
	require.Zero(t, last.Lease)
	all, err := decodePartitions(last.Value)
	require.NoError(t, err)
	require.Len(t, all, len(want))
	require.Equal(t, string(encodePartitions(all)), string(last.Value), "in byte order, each once")

	ctx, cancel := context.WithCancel(harness.Context(t))
	defer cancel()
	var known []string
	for resp := range direct.Watch(ctx, key, clientv3.WithRev(before+1)) {
		require.NoError(t, resp.Err())
		for _, e := range resp.Events {
			require.Equal(t, mvccpb.PUT, e.Type)
			ids, err := decodePartitions(e.Kv.Value)
			require.NoError(t, err)
			require.Greater(t, len(ids), len(known), "a write adds something")
			for _, id := range known {
				require.Contains(t, ids, id)
			}
			known = ids
			if e.Kv.ModRevision == last.ModRevision {
				cancel()
			}
		}
	}
	require.Equal(t, all, known)

	require.NoError(t, s.AddPartitions(harness.Context(t), group, []string{all[3], all[0], all[3]}))
	require.NoError(t, s.AddPartitions(harness.Context(t), group, nil))
	require.Equal(t, last.ModRevision, revisionNow(t, direct), "nothing was new, nothing is written")
}

// TestTooManyPartitions exceeds the server's limit for a request, or the client's.
func TestTooManyPartitions(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		name  string
		limit uint // of the server, in bytes
	}{{name: "server", limit: 64 << 10}, {name: "client", limit: 64 << 20}} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			client := etcdtest.Start(t, func(cfg *embed.Config) { cfg.MaxRequestBytes = test.limit }).Client(t)
			s, group := startStore(t, client, nil, nil), harness.Group(t)
			require.NoError(t, s.AddPartitions(harness.Context(t), group, harness.Partitions(100)))
			before := recordAt(t, client, s.Keys.Key(group, record.KindControl, controlPartitions))
			long := make([]string, 3000)
			for i := range long {
				long[i] = fmt.Sprint(strings.Repeat("p", 1000), i)
			}
			err := s.AddPartitions(harness.Context(t), group, long)
			require.ErrorIs(t, err, ErrTooManyPartitions)
			require.ErrorContains(t, err, "3100 partitions need 30")
			require.NotErrorIs(t, err, tenure.ErrOutcomeUnknown)
			require.Equal(t, before, recordAt(t, client, string(before.Key)))
			require.NoError(t, s.AddPartitions(harness.Context(t), group, harness.Partitions(110)), "few more are no problem")
		})
	}
}

// TestAnUnreadableListIsNotReplaced adds to a list that cannot be decoded.
func TestAnUnreadableListIsNotReplaced(t *testing.T) {
	t.Parallel()
	client, group := etcdtest.Start(t).Client(t), harness.Group(t)
	s := startStore(t, client, nil, nil)
	key := s.Keys.Key(group, record.KindControl, controlPartitions)
	_, err := client.Put(harness.Context(t), key, `{"partitions":["0",1]}`)
	require.NoError(t, err)
	before := recordAt(t, client, key)
	err = s.AddPartitions(harness.Context(t), group, []string{"2"})
	require.ErrorIs(t, err, tenure.ErrCorruptRecord)
	var stored *tenure.RecordError
	require.ErrorAs(t, err, &stored)
	require.Equal(t, key, stored.Key)
	require.Equal(t, before, recordAt(t, client, key))
}

// TestAMemberIsExcludedForAsLongAsTheLeaseLasts excludes members and readmits them.
func TestAMemberIsExcludedForAsLongAsTheLeaseLasts(t *testing.T) {
	t.Parallel()
	client, group := etcdtest.Start(t).Client(t), harness.Group(t)
	keeper := harness.StartKeeper(t, client, 10*time.Second)
	s, looking := startStore(t, client, keeper, nil), startStore(t, client, nil, nil)
	mirror, err := looking.Watch(harness.Context(t), group, nil)
	require.NoError(t, err)
	await := func(what map[string]map[string]Control) {
		t.Helper()
		awaitMirror(t, mirror, func(s *Snapshot) bool { return reflect.DeepEqual(what, s.Controls.Excluded) })
	}
	// More than fit in one transaction, including names that need escaping.
	many := append(harness.Partitions(300), "a/b", "ü")
	exclude := func(owned []tenure.Ownership, reason string) {
		t.Helper()
		for i := range owned {
			owned[i].Reason = reason
		}
		excluded, err := s.Exclude(harness.Context(t), failed(owned))
		require.NoError(t, err)
		require.Equal(t, failed(owned), excluded)
	}
	owned := recordsOf(claimAll(t, s, harness.Claims(group, "pod/1", many)))
	exclude(owned, "it fails")
	renewed := recordsOf(claimAll(t, s, owned[300:301]))
	excluded, err := s.Exclude(harness.Context(t), failed(owned[299:301]))
	require.NoError(t, err)
	require.Equal(t, failed(owned[299:300]), excluded, "the other has moved on")
	renewed[0].OwnerID = "pod/2"
	exclude(renewed, "")
	all := map[string]map[string]Control{}
	for _, id := range many {
		all[id] = map[string]Control{"pod/1": {OwnerID: "pod/1", Reason: "it fails"}}
	}
	all["a/b"]["pod/2"] = Control{OwnerID: "pod/2"}
	await(all)
	key := s.Keys.Key(group, record.KindControl, "exclude/a%2Fb/pod%2F1")
	require.Equal(t, int64(leaseOf(t, s)), recordAt(t, client, key).Lease)

	require.NoError(t, looking.Readmit(harness.Context(t), group, "pod/1", many[1:]...), "anybody may")
	await(map[string]map[string]Control{
		"0": {"pod/1": {OwnerID: "pod/1", Reason: "it fails"}}, "a/b": {"pod/2": {OwnerID: "pod/2"}},
	})
	require.NoError(t, looking.Readmit(harness.Context(t), group, "pod/1", "0", "never excluded"))
	require.NoError(t, looking.Readmit(harness.Context(t), group, "pod/1"))
	await(map[string]map[string]Control{"a/b": {"pod/2": {OwnerID: "pod/2"}}})
	require.NoError(t, keeper.Close(harness.Context(t)))
	await(map[string]map[string]Control{})

	_, err = looking.Exclude(harness.Context(t), failed(owned))
	require.ErrorIs(t, err, etcdstore.ErrNoKeeper)
	noHub := tenure.Group{Namespace: "ns", Name: "group"}
	for field, err := range map[string]error{
		"partitions[1].PartitionID": looking.Readmit(harness.Context(t), group, "a", "0", ""),
		"ownerID.OwnerID":           looking.Readmit(harness.Context(t), group, "", "0"),
		"group.Stream":              looking.Readmit(harness.Context(t), noHub, "a", "0"),
	} {
		require.ErrorIs(t, err, tenure.ErrInvalidArgument)
		var argument *tenure.ArgumentError
		require.ErrorAs(t, err, &argument)
		require.Equal(t, field, argument.Field)
	}
}

// failed returns ownerships whose handlers have failed with an empty error.
func failed(owned []tenure.Ownership) (all []FailedOwnership) {
	for _, o := range owned {
		all = append(all, FailedOwnership{Ownership: o})
	}
	return all
}

func TestExcludeRefusesWhatNoRecordCanHold(t *testing.T) {
	t.Parallel()
	client, group := etcdtest.Start(t).Client(t), harness.Group(t)
	s := startMember(t, client, 10*time.Second)
	before := revisionNow(t, client)
	long := strings.Repeat("x", record.MaxBytes)
	_, err := s.Exclude(harness.Context(t), []FailedOwnership{
		{tenure.Ownership{Group: group, PartitionID: "0", OwnerID: "a\xff", ETag: "7", Reason: "\xff"}, "\xff"},
		{tenure.Ownership{Group: group, OwnerID: "", ETag: "007", Reason: long}, ""},
	})
	require.ErrorIs(t, err, tenure.ErrInvalidArgument)
	for _, field := range []string{
		"[0].OwnerID", "[0].Reason", "[0].Error", "[1].PartitionID", "[1].OwnerID", "[1].ETag", "[1].Reason",
	} {
		require.ErrorContains(t, err, "ownerships"+field)
	}
	require.Equal(t, before, revisionNow(t, client))
}

// TestExcludeUnderALostLease excludes a member after the lease is gone, but before the keeper has noticed.
func TestExcludeUnderALostLease(t *testing.T) {
	t.Parallel()
	client, group := etcdtest.Start(t).Client(t), harness.Group(t)
	s := startMember(t, client, 3*time.Second)
	owned := recordsOf(claimAll(t, s, harness.Claims(group, "a", harness.Partitions(3))))
	_, err := client.Revoke(harness.Context(t), leaseOf(t, s))
	require.NoError(t, err)
	excluded, err := s.Exclude(harness.Context(t), failed(owned))
	require.NoError(t, err)
	require.Empty(t, excluded, "the partitions have gone with it")
}

// TestPartitionsAreRemovedThatNobodyOwns removes partitions that the stream no longer has from the list.
func TestPartitionsAreRemovedThatNobodyOwns(t *testing.T) {
	t.Parallel()
	client := etcdtest.Start(t).Client(t)
	group := harness.Group(t)
	s := startMember(t, client, 10*time.Second)
	require.NoError(t, s.AddPartitions(harness.Context(t), group, harness.Partitions(200)))
	won := claimAll(t, s, harness.Claims(group, "a", []string{"7", "8"}))
	before := revisionNow(t, client)
	err := s.RemovePartitions(harness.Context(t), group, []string{"6", "7"})
	require.ErrorIs(t, err, ErrOwned)
	require.ErrorContains(t, err, `"7" by "a"`)
	require.Equal(t, before, revisionNow(t, client))

	require.NoError(t, s.Release(harness.Context(t), won[0]))
	relinquished := recordsOf(won[1:])
	relinquished[0].OwnerID = "" // a record without an owner
	claimAll(t, s, relinquished)
	require.NoError(t, s.RemovePartitions(harness.Context(t), group, harness.Partitions(199)))
	mirror, err := s.Watch(harness.Context(t), group, nil)
	require.NoError(t, err)
	require.Equal(t, []string{"199"}, mirror.Snapshot().Controls.Partitions)
	before = revisionNow(t, client)
	require.NoError(t, s.RemovePartitions(harness.Context(t), group, []string{"7", "never there"}))
	require.Equal(t, before, revisionNow(t, client))
	require.ErrorIs(t, s.RemovePartitions(harness.Context(t), group, []string{""}), tenure.ErrInvalidArgument)
}
