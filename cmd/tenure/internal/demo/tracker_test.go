package demo

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// testTracker is a tracker for which a test plays the members, without processes.
type testTracker struct {
	*tracker

	revision int64
}

// newTestTracker returns a tracker in the phase of a change. Before it, alice has printed and checkpointed 10 of the 30
// events of partition 00.
func newTestTracker(t *testing.T, change phase) *testTracker {
	t.Helper()
	s := &testTracker{tracker: newTracker([]*phase{{planned: true}, &change}, io.Discard)}
	s.ctx, s.fail = context.WithCancelCause(t.Context())
	for _, name := range []string{"alice", "bob"} {
		s.members[name] = &consumerProcess{spans: make(map[string]span)}
		s.record("member/"+name, "{}")
	}
	for range 30 {
		s.recordAppend("00")
	}
	s.claim("alice")
	s.prints("alice", 0, 10)
	s.checkpoint("alice", 9)
	s.current = 1
	return s
}

// record records that a key was written at the next revision, or deleted if the value is empty.
func (s *testTracker) record(key, value string) {
	s.revision++
	e := &clientv3.Event{Kv: &mvccpb.KeyValue{
		Key: []byte(groupPrefix + key), Value: []byte(value), ModRevision: s.revision,
	}}
	if value == "" {
		e.Type = clientv3.EventTypeDelete
	}
	s.recordChange(e)
}

func (s *testTracker) claim(owner string) {
	s.record("ownership/00", fmt.Sprintf(`{"owner_id":%q}`, owner))
}

func (s *testTracker) checkpoint(owner string, number int) {
	s.record("checkpoint/00", fmt.Sprintf(`{"owner_id":%q,"sequence_number":%d}`, owner, number))
}

func (s *testTracker) prints(name string, first, next int) {
	for n := first; n < next; n++ {
		s.recordPrint(name, event{"00", n, body("00", n)})
	}
}

func TestReport(t *testing.T) {
	t.Parallel()
	joins := phase{what: "bob joins", planned: true, mustMove: 1}
	crash := phase{what: "alice is killed", mustMove: 1}
	for name, test := range map[string]struct {
		change   phase
		do       func(s *testTracker)
		problems []string
	}{
		"a planned change": {joins, func(s *testTracker) {
			s.claim("bob")
			s.prints("bob", 10, 30)
		}, nil},
		"a release with the last checkpoint": {joins, func(s *testTracker) {
			s.record("ownership/00", "")
			s.revision--
			s.checkpoint("alice", 9)
			s.claim("bob")
			s.prints("bob", 10, 30)
		}, nil},
		"a crash": {crash, func(s *testTracker) {
			s.prints("alice", 10, 18)
			s.record("ownership/00", "")
			s.claim("bob")
			s.prints("bob", 10, 30)
		}, nil},
		"an event is lost at the end": {joins, func(s *testTracker) {
			s.claim("bob")
			s.prints("bob", 10, 29)
		}, []string{"1 event was lost"}},
		"events are lost between two owners": {joins, func(s *testTracker) {
			s.checkpoint("alice", 11)
			s.claim("bob")
			s.prints("bob", 12, 30)
		}, []string{"2 events were lost"}},
		"a planned change repeats events": {joins, func(s *testTracker) {
			s.prints("alice", 10, 12)
			s.claim("bob")
			s.prints("bob", 10, 30)
		}, []string{"bob joins: 2 events were repeated by a planned change"}},
		"a former owner prints events": {joins, func(s *testTracker) {
			s.claim("bob")
			s.prints("bob", 10, 30)
			s.prints("alice", 10, 11)
		}, []string{"bob joins: 1 event was repeated by a planned change"}},
		"a crash repeats what a checkpoint covers": {crash, func(s *testTracker) {
			s.claim("bob")
			s.prints("bob", 9, 30)
		}, []string{"bob began partition 00 at event 9, but had not claimed it with a checkpoint there"}},
		"a member prints without a claim": {crash, func(s *testTracker) {
			s.claim("carol")
			s.prints("bob", 10, 30)
		}, []string{"bob began partition 00 at event 10, but had not claimed it with a checkpoint there"}},
		"a partition moves without need": {joins, func(s *testTracker) {
			s.claim("bob")
			s.claim("alice")
			s.prints("alice", 10, 30)
		}, []string{"bob joins: 2 partitions moved, and 1 had to"}},
		"a late checkpoint is accepted": {joins, func(s *testTracker) {
			s.claim("bob")
			s.checkpoint("alice", 10)
			s.prints("bob", 10, 30)
		}, []string{`alice wrote checkpoint 10 of partition 00, which "bob" owns, after checkpoint 9`}},
		"a checkpoint moves backwards": {joins, func(s *testTracker) {
			s.claim("bob")
			s.checkpoint("bob", 8)
			s.prints("bob", 10, 30)
		}, []string{`bob wrote checkpoint 8 of partition 00, which "bob" owns, after checkpoint 9`}},
		"a member prints events that were not appended": {joins, func(s *testTracker) {
			s.claim("bob")
			s.prints("bob", 10, 31)
			s.recordPrint("bob", event{"12", 0, body("12", 0)})
			s.recordPrint("bob", event{"00", 5, body("00", 6)})
			s.recordPrint("bob", event{"00", -1, body("00", -1)})
		}, []string{
			"bob printed an event that was not appended: {Partition:00 SequenceNumber:30 Body:order 00-000030}",
			"bob printed an event that was not appended: {Partition:12 SequenceNumber:0 Body:order 12-000000}",
			"bob printed an event that was not appended: {Partition:00 SequenceNumber:5 Body:order 00-000006}",
			"bob printed an event that was not appended: {Partition:00 SequenceNumber:-1 Body:order 00--00001}",
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newTestTracker(t, test.change)
			test.do(s)
			table, passed := s.report()
			require.Equal(t, test.problems == nil, passed)
			_, problems, _ := strings.Cut(table+"\n", "\n\n  WRONG: ")
			if test.problems == nil {
				require.Empty(t, problems)
			} else {
				require.Equal(t, strings.Join(test.problems, "\n  WRONG: ")+"\n", problems)
			}
			require.NoError(t, s.ctx.Err())
		})
	}
}

func TestReport_FitsTerminal(t *testing.T) {
	t.Parallel()
	s := newTestTracker(t, phase{
		what: "alice and dave finish (SIGTERM)", duration: time.Minute, mustMove: 1, repeated: 12345,
	})
	table, _ := s.report()
	table, _, _ = strings.Cut(table, "WRONG: ")
	for line := range strings.Lines(table) {
		require.LessOrEqual(t, len([]rune(line)), 80, line)
	}
}

func TestTracker_MemberExitsOrLosesLease(t *testing.T) {
	t.Parallel()
	s := newTestTracker(t, phase{owners: "alice bob"})
	require.False(t, s.isShared(), "alice has one partition and bob none")
	for i, id := range slices.Collect(maps.Keys(s.partitions)) {
		s.partitions[id].owner = []string{"alice", "bob"}[i%2]
	}
	require.True(t, s.isShared())
	s.members["alice"].expectedExit = "exit status 0"
	require.False(t, s.isShared(), "alice has not ended yet")
	s.recordExit("alice", "exit status 0")
	require.True(t, s.isShared())
	require.NoError(t, s.ctx.Err())
	s.record("member/bob", "")
	require.ErrorContains(t, context.Cause(s.ctx), "bob lost its lease unexpectedly")

	s = newTestTracker(t, phase{})
	s.recordExit("bob", "exit status 0")
	require.ErrorContains(t, context.Cause(s.ctx), "bob exited unexpectedly: exit status 0")
}

// Members send several checkpoints in one request, each in a nested transaction.
func TestTracker_DelaysBatchedCheckpoints(t *testing.T) {
	t.Parallel()
	s := newTestTracker(t, phase{})
	s.delayed = "alice"
	put := func(key, member, writeID string) *pb.RequestOp {
		value := fmt.Sprintf(`{"owner_id":%q,"write_id":%q}`, member, writeID)
		request := &pb.PutRequest{Key: []byte(key), Value: []byte(value)}
		return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: request}}
	}
	arrived := make(chan error, 2)
	send := func(ops ...*pb.RequestOp) {
		inner := &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{Failure: ops}}}
		ctx, cancel := context.WithCancel(t.Context())
		cancel() // The member has stopped waiting.
		_, err := s.intercept(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{inner}}, nil,
			func(ctx context.Context, _ any) (any, error) {
				arrived <- ctx.Err()
				return struct{}{}, nil
			})
		require.NoError(t, err)
	}
	send(put(groupPrefix+"checkpoint/00", "bob", "1"))
	require.ErrorIs(t, <-arrived, context.Canceled, "this request is not delayed")
	go send(put(groupPrefix+"checkpoint/00", "bob", "3"), put(groupPrefix+"checkpoint/01", "alice", "4"))
	s.await("a checkpoint is delayed", func() bool { return len(s.late) > 0 })
	require.Empty(t, arrived)
	s.update(func() { s.delayed = "" })
	require.NoError(t, <-arrived)
	require.Equal(t, map[string]bool{"4": true}, s.late)
}
