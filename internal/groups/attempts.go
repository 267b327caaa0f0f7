package groups

import (
	"context"
	"fmt"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/txn"
)

// A handler can crash its process, for example if a part of a job needs too much memory. No process is then left to
// count the failure. So a member puts a record before it runs the handler of a part, and deletes it when the handler
// returns. The record's Version thus counts the runs that did not return.

// UnfinishedRuns counts the runs of a part's handler that died with their process, without writing a checkpoint.
type UnfinishedRuns struct {
	Count int

	revision int64 // of the record, 0 if there is none
}

// BeginRun records that the handler of a part is running. before is the result of the previous call, or zero for the
// first call. If before does not match the record, BeginRun does not record the run, and returns the current value with
// begun set to false.
//
// Errors: [tenure.ErrOwnershipLost]; ctx's error; [tenure.ErrPermissionDenied].
func (s *Store) BeginRun(
	ctx context.Context, part tenure.Ownership, before UnfinishedRuns,
) (found UnfinishedRuns, begun bool, err error) {
	key, value := s.Keys.Control(part.Group, record.ControlRunning, part.PartitionID), runOf(part)
	checkpoint := s.Keys.Key(part.Group, record.KindCheckpoint, part.PartitionID)
	results, err := s.CommitEach(ctx, "runs", []txn.Cond{{
		If:   []clientv3.Cmp{s.Fence(part), txn.Unchanged(key, before.revision)},
		Then: []clientv3.Op{clientv3.OpPut(key, value)},
		Else: func() []clientv3.Op { return []clientv3.Op{clientv3.OpGet(key), clientv3.OpGet(checkpoint)} },
	}})
	if err != nil || results[0].Succeeded {
		return before, err == nil, err
	}
	kv := results[0].Record(0)
	switch {
	case kv.GetModRevision() == before.revision:
		return before, false, fmt.Errorf("%w: partition %.128q", tenure.ErrOwnershipLost, part.PartitionID)
	case string(kv.GetValue()) == value:
		return before, true, nil // An earlier copy of the request succeeded, and its response was lost.
	case results[0].Record(1).GetModRevision() > kv.GetModRevision(): // The last run has made progress.
		_, err := s.CommitEach(ctx, "runs", []txn.Cond{txn.DeleteIf(key, kv.ModRevision)})
		return UnfinishedRuns{}, false, err
	}
	return UnfinishedRuns{int(kv.GetVersion()), kv.GetModRevision()}, false, nil
}

// EndRun records that the handler of a part has returned. A part that is done needs no call.
func (s *Store) EndRun(ctx context.Context, part tenure.Ownership) error {
	key := s.Keys.Control(part.Group, record.ControlRunning, part.PartitionID)
	_, err := s.CommitEach(ctx, "runs", []txn.Cond{{
		If:   []clientv3.Cmp{clientv3.Compare(clientv3.Value(key), "=", runOf(part))},
		Then: []clientv3.Op{clientv3.OpDelete(key)},
	}})
	return err
}

// runOf returns the record of a run. Each run has a separate ownership.
func runOf(part tenure.Ownership) string { return fmt.Sprintf(`{"etag":%q}`, part.ETag) }
