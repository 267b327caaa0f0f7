package upgrade

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/upgrade/internal/program"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/record/ledger"
	"github.com/tenure-go/tenure/lease"
)

// reading is what this version reads from an etcd.
type reading struct {
	t       *testing.T
	cluster *cluster
	store   *groups.Store

	snapshots map[string]*groups.Snapshot // by group
}

func newReading(c *cluster, stored records) *reading {
	c.t.Helper()

	store, err := groups.Open(c.etcd, "", zap.NewNop())
	require.NoError(c.t, err)
	c.t.Cleanup(store.Close)

	r := &reading{t: c.t, cluster: c, store: store, snapshots: make(map[string]*groups.Snapshot)}
	for _, group := range stored.groupsWith("") {
		snapshot, err := store.Read(c.t.Context(), parseGroup(c.t, group))
		require.NoError(c.t, err)
		require.Empty(c.t, snapshot.Corrupt, group)
		require.Empty(c.t, snapshot.Unleased, group)

		r.snapshots[group] = snapshot
	}

	return r
}

// encode returns what this version has understood of a record, in the form in which it would store that.
func (r *reading) encode(kv *mvccpb.KeyValue) []byte {
	r.t.Helper()
	key := string(kv.Key)

	if group, name, isOfGroup := splitKey(key); isOfGroup {
		// The planner and "tenure group delete" leave alone what they do not recognize.
		assert.True(r.t, groups.IsRecord(r.store.Session.Keys, kv), "%s is not recognized", key)

		return r.encodeOfGroup(r.snapshots[group], name, kv)
	}

	if strings.HasPrefix(key, program.LockPrefix) {
		holder, err := lease.Holder(r.t.Context(), r.cluster.etcd, key[:strings.LastIndexByte(key, '/')])
		require.NoError(r.t, err)

		return record.Encode(object{"holder": holder})
	}

	require.True(r.t, groups.IsTally(kv), "%s is not recognized", key)
	return reencode[groups.Tally](r.t, kv)
}

func (r *reading) encodeOfGroup(s *groups.Snapshot, name string, kv *mvccpb.KeyValue) []byte {
	r.t.Helper()

	kind, rest, _ := strings.Cut(strings.TrimPrefix(name, "report/"), "/")
	id := unescape(r.t, rest)

	switch kind {
	case "assignment":
		return encodeEntry(r.t, s.Assignments, id)
	case "checkpoint":
		return encodeCheckpoint(s.Checkpoints.Get(id), kv)
	case "control":
		return r.encodeControl(&s.Controls, rest, kv)
	case "failure":
		return encodeEntry(r.t, s.Failures, id)
	case "grace":
		require.True(r.t, s.Graces[id], "%s is ignored", kv.Key)
		return record.Encode(object{"command": s.GraceCommands[id]})
	case "holdover":
		return record.Encode(record.Holdover{OwnerID: s.Holdovers[id]})
	case "lag":
		return encodeEntry(r.t, s.LagReports, id)
	case "member":
		return encodeEntry(r.t, s.Members, id)
	case "ownership":
		return record.EncodeOwnership(s.Ownerships.Get(id), record.ClaimID(kv))
	case "planner":
		return record.Encode(s.Planner)
	case "processor":
		return encodeEntry(r.t, s.Processors, id)
	case "skipped":
		return r.encodeSkipped(s.Group, kv)
	default:
		r.t.Fatalf("%s is of a new kind: add a case for it", kv.Key)
		return nil
	}
}

func (r *reading) encodeControl(c *groups.Controls, name string, kv *mvccpb.KeyValue) []byte {
	r.t.Helper()

	kind, rest, _ := strings.Cut(name, "/")
	id := unescape(r.t, rest)

	byKind := map[string]map[string]groups.Control{
		"consumer": c.Consumers, "cordon": c.Cordoned, "drain": c.Drained,
		"finished": c.Finished, "pause": c.Paused, "pin": c.Pinned,
	}

	switch kind {
	case "abandoned":
		a := c.Abandoned
		return record.Encode(object{"partitions": a.Partitions, "counted": a.Counted, "were_many": a.WereMany})
	case "attempts":
		return encodeEntry(r.t, c.Attempted, id)
	case "changes":
		return record.Encode(object{})
	case "container":
		return reencode[record.Container](r.t, kv)
	case "exclude":
		partition, member, _ := strings.Cut(rest, "/")
		return encodeEntry(r.t, c.Excluded[unescape(r.t, partition)], unescape(r.t, member))
	case "kind":
		return record.Encode(object{"kind": c.Kind})
	case "lost":
		return record.Encode(c.Loss)
	case "partitions":
		ids := c.Partitions
		return record.Encode(object{"partitions": ids, "digest": groups.DigestPartitions(ids), "partial": ids == nil})
	case "program":
		return reencode[record.Program](r.t, kv)
	case "stuck-after":
		return groups.EncodeStuckAfter(c.StuckAfter)
	default:
		require.Contains(r.t, byKind, kind, "%s is of a new kind: add a case for it", kv.Key)
		return encodeEntry(r.t, byKind[kind], id)
	}
}

func (r *reading) encodeSkipped(group tenure.Group, kv *mvccpb.KeyValue) []byte {
	r.t.Helper()

	events, err := r.store.ListSkipped(r.t.Context(), group)
	require.NoError(r.t, err)

	i := slices.IndexFunc(events, func(e groups.SkippedEvent) bool {
		return slices.Equal(r.store.PutSkipped(e).KeyBytes(), kv.Key)
	})
	require.NotEqual(r.t, -1, i, "%s is not listed", kv.Key)

	return r.store.PutSkipped(events[i]).ValueBytes()
}

// encodeCheckpoint also decodes and encodes the fields that have a format of their own.
func encodeCheckpoint(c tenure.Checkpoint, kv *mvccpb.KeyValue) []byte {
	retries, _ := record.DecodeRetries(c.State.Retries)
	c.State.Retries = record.EncodeRetries(retries)

	forget, _ := ledger.DecodeForget(c.State.Forget)
	c.State.Forget = forget.Encode()

	if c.State.Ledger != "" && c.State.Ledger != ledger.JobMark {
		summary, _ := ledger.Decode(c.State.Ledger)
		c.State.Ledger = summary.Encode()
	}

	return record.EncodeCheckpoint(c, record.WriteID(kv))
}

// encodeEntry encodes an entry of a snapshot, which must exist.
func encodeEntry[R any](t *testing.T, entries map[string]R, id string) []byte {
	t.Helper()

	require.Contains(t, entries, id, "a record of type %T is ignored", entries[id])
	return record.Encode(entries[id])
}

// reencode decodes and encodes a record that snapshots do not have.
func reencode[R any](t *testing.T, kv *mvccpb.KeyValue) []byte {
	t.Helper()

	decoded, err := record.Decode[R](kv.Value)
	require.NoError(t, err, "%s", kv.Key)

	return record.Encode(decoded)
}

func parseGroup(t *testing.T, name string) tenure.Group {
	t.Helper()

	group, err := tenure.ParseGroup(name)
	require.NoError(t, err)

	return group
}
