package groups

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/record"
)

// beforeCreatingKind calls do once, just before the process sends the transaction that creates the group's kind.
func (d *distant) beforeCreatingKind(do func()) {
	do = sync.OnceFunc(do)
	d.sent.SetHooks(func(request *pb.TxnRequest) {
		for _, op := range request.Success {
			if string(op.GetRequestPut().GetKey()) == d.Store.Session.Keys.Control(d.group, controlKind) {
				do()
			}
		}
	}, nil)
}

func TestKind_LaterMembersJoinWithOneRequest(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	join(t, d.near, d.group, memberNamed("first", "1"))

	join(t, d.stores, d.group, memberNamed("second", "1"))

	requests, _, _ := d.sent.Reset()
	require.Equal(t, 1, requests)
}

func TestKind_OnlyOneOfTwoFirstMembersJoins(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	key := d.Store.Session.Keys.Control(d.group, controlKind)

	// A job finds no kind. Before it can create one, a stream joins.
	d.beforeCreatingKind(func() { join(t, d.near, d.group, memberNamed("stream", "1")) })
	_, err := d.Join(harness.Context(t), d.group, Job, memberNamed("job", "1"))

	require.EqualError(t, err, "group "+d.group.String()+" belongs to a stream, but this member runs a job: "+
		"use another group, or stop this group's members and delete it")
	require.Nil(t, recordAt(t, d.direct, d.Store.Session.Keys.Key(d.group, record.KindMember, "job")))
	require.Equal(t, int64(1), recordAt(t, d.direct, key).Version)
}

func TestKind_SurvivesLostResponse(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	key := d.Store.Session.Keys.Control(d.group, controlKind)

	// etcd creates the kind, but the response is lost.
	d.beforeCreatingKind(d.road.Proxy.CutToClient)

	var err error
	var returned sync.WaitGroup
	returned.Go(func() { _, err = d.Join(harness.Context(t), d.group, Job, memberNamed("a", "1")) })
	awaitRecord(t, d.direct, key, func(kv *mvccpb.KeyValue) bool { return kv != nil })

	// The member sends the request again, and recognizes both records.
	d.road.LoseConnection()
	returned.Wait()

	require.NoError(t, err)
	require.Equal(t, int64(1), recordAt(t, d.direct, key).Version)
}

func TestKind_DeletedRecordReturnsWithMemberRecord(t *testing.T) {
	t.Parallel()
	client, group, ctx := etcdtest.Start(t).Client(t), harness.Group(t), harness.Context(t)
	s := startMember(t, client, 10*time.Second)
	key := s.Store.Session.Keys.Control(group, controlKind)
	p := join(t, s, group, memberNamed("a", "1"))

	// Another client deletes all keys of the group.
	_, err := client.Delete(ctx, s.Store.Session.Keys.Group(group), clientv3.WithPrefix())
	require.NoError(t, err)

	require.NoError(t, p.Restore(ctx))
	require.JSONEq(t, `{"kind":"stream"}`, string(recordAt(t, client, key).Value))
}

func TestKind_CorruptRecordStopsOnlyNewMembers(t *testing.T) {
	t.Parallel()
	client, group, ctx := etcdtest.Start(t).Client(t), harness.Group(t), harness.Context(t)
	s := startMember(t, client, 10*time.Second)
	key := s.Store.Session.Keys.Control(group, controlKind)
	p := join(t, s, group, memberNamed("a", "1"))

	_, err := client.Put(ctx, key, `{"kind":""}`)
	require.NoError(t, err)

	// The running member continues, and leaves the record alone.
	require.NoError(t, p.Update(ctx, func(m *MemberRecord) { m.Weight = 2 }))
	_, err = s.Join(ctx, group, Stream, memberNamed("b", "1"))
	require.ErrorIs(t, err, tenure.ErrCorruptRecord)
	require.ErrorContains(t, err, key)

	// An operator repairs it, and need not match Tenure's encoding.
	_, err = client.Put(ctx, key, `{ "kind": "stream", "by": "ann" }`)
	require.NoError(t, err)
	join(t, s, group, memberNamed("b", "1"))
}
