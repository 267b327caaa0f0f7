package groups

import (
	"context"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups/paged"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/record/ledger"
)

// These groups are only read. Each record is valid, but no run would have all of them together.
var (
	rareStream  = tenure.Group{Namespace: "kafka:eu", Stream: "rare", Name: "stream"}
	rareJob     = tenure.Group{Namespace: "local", Stream: "rare", Name: "job"}
	rarePartial = tenure.Group{Namespace: "local", Stream: "rare", Name: "partial"}

	rareTime = time.Date(2026, 3, 1, 12, 34, 56, 789012345, time.UTC)
)

const rareLock = "KZ3F-0123456789abcdef0123456789abcdef"

// rareWriter collects the operations that put the records of a group.
type rareWriter struct {
	keys  record.Keys
	group tenure.Group
	puts  []clientv3.Op
}

func (w *rareWriter) put(kind record.Kind, name string, lease clientv3.LeaseID, value []byte) {
	w.puts = append(w.puts, clientv3.OpPut(w.keys.Key(w.group, kind, name), string(value), clientv3.WithLease(lease)))
}

func (w *rareWriter) putControl(value []byte, kind string, names ...string) {
	w.put(record.KindControl, record.ControlName(kind, names...), clientv3.NoLease, value)
}

// RareRecords returns the operations that put a record of each type with all of its fields.
func (s *Store) RareRecords(first, second clientv3.LeaseID) []clientv3.Op {
	w := &rareWriter{keys: s.Session.Keys, group: rareStream}
	w.putMember(first, second)
	w.putOwner(first)
	w.putReports(first)
	w.putCheckpoint()
	w.putAssignments()
	w.putControls(first)
	w.putLoss()

	w.group = rareJob
	w.putJob()

	// The first transaction of a new list.
	w.group = rarePartial
	w.putControl([]byte(encodeKind(Stream)), controlKind)
	w.putControl(record.Encode(listHead{Partitions: []string{"0"}, Partial: true}), controlPartitions)

	// A stream without generations has a shorter key.
	return append(w.puts, s.PutSkipped(SkippedEvent{
		Group: rareStream, PartitionID: "a/b", SequenceNumber: 1 << 60, Offset: "8589934592",
		Error: "not JSON", Saved: true, OwnerID: "pod/1", Time: rareTime,
	}))
}

func (w *rareWriter) putMember(first, second clientv3.LeaseID) {
	w.put(record.KindMember, "pod/1", first, record.Encode(MemberRecord{
		OwnerID: "pod/1", Instance: "KZ3F", Weight: 2, Capacity: 30, StartedAt: rareTime, Leaving: true,
		Health: Failing, CheckError: "no database", Consumer: true, HoldSeconds: 5, StallSeconds: 45, Sparse: true,
		Command: "consume", Lacks: []string{"1", "2"}, Overdue: []string{"3"}, LacksMore: true, Dropped: "01",
		SourceFails: true, InvalidIDs: 4, Lock: rareLock, Replaced: "694d9b8a3c7e1f04", Process: "X7Q",
		Host: "node-2", ProcessID: 4711, Program: "billing", TenureVersion: "v0.1.0", ProgramVersion: "2.7",
	}))

	w.put(record.KindGrace, "pod/1", second, record.Encode(graceValue{Seconds: 40, Command: "consume"}))
	w.put(record.KindPlanner, plannerName, second,
		record.Encode(PlannerRecord{OwnerID: "pod/1", Since: rareTime, Lock: rareLock}))

	holdover := record.Encode(record.Holdover{OwnerID: "pod/1"})
	w.put(record.KindHoldover, record.AnchorName(int64(first)), first, holdover)
	w.put(record.KindHoldover, record.HoldoverName(int64(first), int64(second)), second, holdover)
}

func (w *rareWriter) putOwner(lease clientv3.LeaseID) {
	w.put(record.KindOwnership, "0", lease, record.EncodeOwnership(tenure.Ownership{
		OwnerID: "sdk-1", LastModifiedTime: rareTime.Add(time.Minute), Since: rareTime, PreviousOwner: "pod/1",
		Reason: "to balance the group", Processor: true, Address: "billing-0.example:8080", Host: "node-3",
	}, "KZ3F-1"))

	// An SDK relinquishes a partition like this.
	w.put(record.KindOwnership, "1", lease, record.EncodeOwnership(tenure.Ownership{LastModifiedTime: rareTime}, "KZ3F-2"))

	w.put(record.KindProcessor, "K3ZQ7", lease, record.Encode(record.Processor{
		Host: "node-3", Overdue: map[string]record.Overdue{"0": {ETag: "812", Seconds: 64}}, Unclaimed: []string{"2"},
	}))
}

func (w *rareWriter) putReports(lease clientv3.LeaseID) {
	w.put(record.KindFailure, "0", lease, record.Encode(Failure{
		OwnerID: "pod/1", Count: 7, Error: "no database", Since: rareTime, Seconds: 32, Call: "open the ledger",
		SequenceNumber: new(int64(42)), RetryAt: rareTime.Add(time.Hour), Limit: LimitBufferBytes, Key: "customer-7",
	}))

	w.put(record.KindLag, "pod/1", lease, record.Encode(LagReport{Lags: map[string]Lag{
		"0": {Events: 1 << 60, Seconds: new(int64(90)), OwnedSince: rareTime},
		"3": {Events: -1, Seconds: new(int64(0)), OwnedSince: rareTime},
	}}))
}

func (w *rareWriter) putCheckpoint() {
	applied := []ledger.Segment{{Holes: 2}}
	applied[0].From = 3
	applied[0].To = 39

	summary := ledger.Summary{
		Record: "second database", Generation: "2026-01-02T03:04:05.678Z", Applied: applied, LastEvent: 39, At: 41,
		Rewound: rareTime, Missing: rareTime.Add(time.Hour), Recreated: true,
		Former: []ledger.Summary{{Record: "first database", Applied: applied}},
	}

	retries := []record.Retry{
		{SequenceNumber: 42, Attempts: 3},
		{SequenceNumber: 1001, Attempts: 1, Due: rareTime.Add(time.Hour), Stalled: true},
	}

	w.put(record.KindCheckpoint, "0", clientv3.NoLease, record.EncodeCheckpoint(tenure.Checkpoint{
		Position: tenure.At(41).WithOffset("8589934592").WithGeneration(summary.Generation),
		OwnerID:  "pod/1", LastModifiedTime: rareTime,
		State: tenure.CheckpointState{
			Finished: true, Ahead: "41,3,1,958,2,40", Retries: record.EncodeRetries(retries), Skips: 2, Blocked: true,
			Ledger: summary.Encode(), Forget: ledger.Forget{ID: "X7Q", Truncated: 812, Reapply: 41}.Encode(),
			Reset: true, Arrivals: new(int64(600)), SkipLimit: 5,
		},
	}, "KZ3F-3"))
}

func (w *rareWriter) putAssignments() {
	all := &Assignment{
		Gains: []Handover{
			{From: "pod-2", To: "pod/1", Reason: "pod-2 is drained", Partitions: []string{"0"}, AwaitRelease: true},
			{Reason: "it is new"},
		},
		Losses: []Handover{{To: "pod-2", Reason: "it is pinned", Partitions: []string{"1"}}},
		Taken:  []string{"0"}, Digest: DigestPartitions([]string{"0", "1", "2", "3"}),

		HasNonMembers: true, Drained: true, Finished: true,
	}

	// The set is in the middle of a change, which moves its partitions from the head to a page.
	set := paged.Set{
		Head:  paged.Page{Partitions: []string{"3"}, Loads: []int64{40}},
		Pages: []paged.Page{{Partitions: []string{"0", "2"}, Loads: []int64{160, 100}}},
	}

	w.put(record.KindAssignment, "pod/1", clientv3.NoLease, []byte(encodeAssignmentHead(all, set, true)))

	page := paged.Key(w.keys.Key(w.group, record.KindAssignment, "pod/1"), 0)
	w.puts = append(w.puts, clientv3.OpPut(page, string(record.Encode(set.Pages[0]))))
}

func (w *rareWriter) putControls(lease clientv3.LeaseID) {
	w.putControl([]byte(encodeKind(Stream)), controlKind)
	w.putControl(EncodePartitions([]string{"0", "1", "2", "3"}), controlPartitions)
	w.putControl(EncodeStuckAfter(NeverStuck), ControlStuckAfter)

	full := Control{
		OwnerID: "pod-2", Reason: "for a test", Failed: true, Lost: true, Survived: "812", Error: "no database",
		SetBy: "operator@laptop", SetAt: rareTime, ExpiresAt: rareTime.Add(time.Hour),
	}
	w.put(record.KindControl, record.ControlName(string(Pin), "1"), lease, record.Encode(full))

	truncated := Control{Reason: "the stream was truncated", Failed: true, Survived: "812"}
	w.putControl(record.Encode(truncated), string(Pause), "2")

	excluded := Control{Reason: "moved away", SetBy: "operator@laptop", SetAt: rareTime, ExpiresAt: full.ExpiresAt}
	w.put(record.KindControl, record.ControlName(string(Exclude), "3", "pod/1"), lease, record.Encode(excluded))

	// As in reportConsumers, which uses no encoder.
	w.put(record.KindControl, record.ControlName(string(controlConsumer), "sdk-1"), lease, []byte("{}"))
}

func (w *rareWriter) putLoss() {
	w.putControl(record.Encode(record.Loss{Revision: 48211, Provisional: true, NoticedAt: rareTime}), record.ControlLost)
	w.putControl([]byte(record.EncodeLossPause()), string(Pause), "3")
}

func (w *rareWriter) putJob() {
	w.putControl([]byte(encodeKind(Job)), controlKind)
	w.putControl(EncodePartitions([]string{"crashing", "failed"}), controlPartitions)

	// The last part is not in the list, so the export marks it as removed.
	for _, part := range []string{"crashing", "failed", "removed"} {
		w.put(record.KindCheckpoint, part, clientv3.NoLease, record.EncodeCheckpoint(tenure.Checkpoint{
			Position: tenure.AtOffset(`{"step":1}`), OwnerID: "pod-1", LastModifiedTime: rareTime,
		}, "KZ3F-"+part))
	}

	w.putControl(record.Encode(Attempts{
		Count: 5, Crashes: 2, Error: "exit status 3", Permanent: true, RetryAt: rareTime, WaitsFor: WaitBackoff,
		Running: "X7Q",
	}), record.ControlAttempts, "crashing")

	w.putControl(record.Encode(Control{Failed: true, Error: "exit status 4"}), record.ControlFinished, "failed")
}

// WriteRareAbandoned writes a set of abandoned partitions that has pages.
func (s *Store) WriteRareAbandoned(ctx context.Context) (isComplete bool, _ error) {
	abandoned := Abandoned{Counted: 200, WereMany: true}
	for n := range 260 {
		abandoned.Partitions = append(abandoned.Partitions, fmt.Sprintf("a-%03d", n))
	}

	return s.changeAbandoned(ctx, rareStream, storedAbandoned{}, abandoned, paged.DefaultSize)
}
