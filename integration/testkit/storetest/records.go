package storetest

import (
	"encoding/json"
	"strconv"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
)

var records = []test{
	{name: "an ownership without a lease is free", run: func(t *scope) {
		t.put(ownershipKind, "0", leaselessOwnership, false)
		listed := t.owned()
		require.Len(t, listed, 1)
		require.Empty(t, listed[0].OwnerID)
		t.lose(t.a, t.ownerships("bob", "0")...)
		t.winOne(t.a, as("bob", listed[0]))
		require.NotZero(t, t.record(ownershipKind, "0").Lease)
		require.Equal(t, "bob", t.owned()[0].OwnerID)
	}},
	{name: "unknown fields are ignored", run: func(t *scope) {
		t.put(ownershipKind, "0", `{"zone": {"a": [1, null, "x"]}, "owner_id": "ann", "epoch": 7}`, true)
		t.put(checkpointKind, "0", `{"event_id": "e", "sequence_number": 7, "lag": {}}`, false)
		require.Equal(t, "ann", t.owned()[0].OwnerID)
		require.Equal(t, map[string]int64{"0": 7}, t.positions())
	}},
	{name: "records that another language wrote are read", run: func(t *scope) {
		var want []tenure.Checkpoint
		for i, c := range []struct {
			value          string
			sequenceNumber *int64
			offset         *string
		}{
			{`{"offset":70,"sequence_number":7}`, new(int64(7)), new("70")},
			{`{"offset":"070","sequence_number":"7"}`, new(int64(7)), new("070")},
			{`{"offset":"70"}`, nil, new("70")},
			{`{"offset":null,"sequence_number":-1}`, new(int64(-1)), nil},
			{`{"sequence_number":"9223372036854775807"}`, new(int64(9223372036854775807)), nil},
			{"\n { \"sequence_number\" : 0 }\n", new(int64(0)), nil},
		} {
			partition := strconv.Itoa(i)
			t.put(checkpointKind, partition, c.value, false)
			want = append(want, record.WithNullable(tenure.Checkpoint{
				Group: t.group, PartitionID: partition,
			}, c.sequenceNumber, c.offset))
		}
		t.requireCheckpoints(t.group, want...)
	}},
	{name: "ownerships carry their claimer's lease, checkpoints none", run: func(t *scope) {
		owned := t.win(t.a, t.ownerships("ann", "0", "1")...)
		lease := t.record(ownershipKind, "0").Lease
		require.NotZero(t, lease)
		require.Equal(t, lease, t.record(ownershipKind, "1").Lease, "one lease, however many partitions")
		owned = t.win(t.a, owned...)
		require.Equal(t, lease, t.record(ownershipKind, "0").Lease)
		relinquished := t.winOne(t.a, as("", owned[0]))
		require.Equal(t, lease, t.record(ownershipKind, "0").Lease, "relinquished, and leased still")
		t.winOne(t.b, as("bob", relinquished))
		other := t.record(ownershipKind, "0").Lease
		require.NotZero(t, other)
		require.NotEqual(t, lease, other, "the new owner's lease")

		require.NoError(t, t.update(t.b, "0", 7))
		kv := t.record(checkpointKind, "0")
		require.Zero(t, kv.Lease)
		require.True(t, json.Valid(kv.Value))
	}},
}

// Values that are not valid records.
var (
	corruptOwnerships = []string{
		"", "{", "[]", "null", `"text"`, "7", "\xff", "{}", `{"owner_id": 7}`,
		`{"owner_id": "ann", "last_modified_time": "today"}`,
		`{"last_modified_time": "2026-01-02T03:04:05Z"}`, `{"owner_id": "ann"} {}`,
	}
	corruptCheckpoints = []string{
		"", "{", "[]", "null", "7", "\xff", "{}", `{"sequence_number": "seven"}`, `{"sequence_number": 1.5}`,
		`{"offset": {}}`,
		`{"sequence_number": null, "offset": null}`, `{"sequence_number": 7} 8`, `{"owner_id": "ann"}`,
	}
)

const leaselessOwnership = `{"owner_id": "ann", "last_modified_time": "2026-01-02T03:04:05Z", "claim_id": "c"}`
