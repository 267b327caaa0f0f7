package integration_test

import (
	"context"
	"slices"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/internal/checker"
)

// written is a checkpoint in etcd's history.
type written struct {
	owner    string // of the partition at that revision; "" if it was unowned
	sequence int64
	revision int64
	release  bool // The same transaction released the partition.
}

// checkpoints returns all checkpoints in etcd's history, by partition and in order.
func (f *testFleet) checkpoints() map[string][]written {
	f.t.Helper()
	const prefix = "/"
	ctx, cancel := context.WithTimeout(f.t.Context(), awaitTimeout)
	defer cancel()
	end := prefix + "~" // The history is complete when it contains this change.
	now, err := f.client.Put(ctx, end, "")
	require.NoError(f.t, err)
	owner, latest := make(map[string]string), make(map[string]string)
	history := make(map[string][]written)
	for response := range f.client.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(1)) {
		require.NoError(f.t, response.Err())
		for _, c := range checker.Changes(response.Events) {
			switch {
			case c.Revision == now.Header.Revision:
				return history
			case c.Kind == checker.Ownership:
				owner[c.Partition] = c.OwnerID
				if all := history[c.Partition]; len(all) > 0 && all[len(all)-1].revision == c.Revision {
					all[len(all)-1].release = true
				}
			case c.Kind == checker.Checkpoint:
				require.False(f.t, c.Deleted, "the checkpoint of partition %s was deleted", c.Partition)
				if c.WriteID == latest[c.Partition] {
					continue // This is a second copy of the same write.
				}
				latest[c.Partition] = c.WriteID
				history[c.Partition] = append(history[c.Partition], written{
					owner: owner[c.Partition], sequence: c.SequenceNumber, revision: c.Revision,
				})
			}
		}
	}
	f.t.Fatalf("etcd's history ended before revision %d: %v", now.Header.Revision, ctx.Err())
	return nil
}

// lastBy returns the sequence number of an owner's last checkpoint, or -1 if there is none.
func lastBy(owner string, history []written) int64 {
	for _, w := range slices.Backward(history) {
		if w.owner == owner {
			return w.sequence
		}
	}
	return -1
}

// requireGuarantees checks that the consumers' output and logs agree with etcd's history, as they must in each run.
// Call it when the consumers have exited.
func (f *testFleet) requireGuarantees() (checkpoints int) {
	f.t.Helper()
	f.requireClearOutput()
	f.requireOrder()
	if f.client == nil {
		return 0
	}
	history := f.checkpoints()
	for partition, all := range history {
		checkpoints += len(all)
		f.requireForward(partition, all)
		f.requirePrinted(partition, all)
	}
	f.requireAcknowledged(history)
	return checkpoints
}

// requireClearOutput fails if standard output contains anything but events, or standard error anything but log entries,
// such as a panic.
func (f *testFleet) requireClearOutput() {
	f.t.Helper()
	for name, entries := range f.entries {
		for _, entry := range entries {
			require.NotEmpty(f.t, entry.Level, "%s wrote: %s", name, entry.Line)
		}
	}
}

// requireOrder checks that each consumer prints a partition's events in order, starting after the checkpoint that it
// logged.
func (f *testFleet) requireOrder() {
	f.t.Helper()
	for at, lines := range f.prints {
		starts := f.starts(at)
		next, tenure := int64(-1), -1
		for _, line := range lines {
			for line.sequence != next {
				tenure++
				require.Less(f.t, tenure, len(starts), "%s printed event %d of partition %s instead of %d, or of the "+
					"first one after a start; it started at %v", at.consumer, line.sequence, at.partition, next, starts)
				next = starts[tenure]
			}
			next++
		}
	}
}

// starts returns the sequence numbers at which a consumer logged that it starts a partition.
func (f *testFleet) starts(at consumerPartition) (starts []int64) {
	for _, entry := range f.entries[at.consumer] {
		switch {
		case entry.Partition != at.partition || entry.Message != "handling":
		case entry.Start == "":
			starts = append(starts, entry.SequenceNumber+1)
		default:
			starts = append(starts, 0)
		}
	}
	return starts
}

// requireForward checks that checkpoints increase. The checkpoint of a release may repeat the previous position,
// because the owner does not wait for a pending write.
func (f *testFleet) requireForward(partition string, history []written) {
	f.t.Helper()
	last := int64(-2) // A file starts at -1.
	for _, w := range history {
		if w.release {
			last-- // The position may be the same.
		}
		require.Greater(f.t, w.sequence, last, "the checkpoint of partition %s at revision %d by %q",
			partition, w.revision, w.owner)
		last = w.sequence
	}
}

// requirePrinted checks that a checkpoint covers only events that its writer has printed. If the partition was unowned,
// any consumer may have printed them: a consumer whose lease has expired can still write a checkpoint then.
func (f *testFleet) requirePrinted(partition string, history []written) {
	f.t.Helper()
	for _, w := range history {
		if w.sequence < 0 {
			continue // the start of a file
		}
		found := slices.ContainsFunc(f.prints[consumerPartition{w.owner, partition}], func(p printed) bool {
			return p.sequence == w.sequence
		})
		if w.owner == "" {
			found = w.sequence < int64(len(f.seen[partition])) && f.seen[partition][w.sequence] > 0
		}
		require.True(f.t, found, "%q checkpointed event %d of partition %s at revision %d, but did not print it",
			w.owner, w.sequence, partition, w.revision)
	}
}

// requireAcknowledged checks that etcd's history contains each checkpoint that a consumer logged as written.
func (f *testFleet) requireAcknowledged(history map[string][]written) {
	f.t.Helper()
	for name := range f.consumers {
		for _, entry := range f.logged(name, "checkpoint written") {
			found := slices.ContainsFunc(history[entry.Partition], func(w written) bool {
				return w.sequence == entry.SequenceNumber
			})
			require.True(f.t, found, "%s logged checkpoint %d of partition %s, but etcd does not have it",
				name, entry.SequenceNumber, entry.Partition)
		}
	}
}
