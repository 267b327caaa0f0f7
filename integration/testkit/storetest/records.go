package storetest

import (
	"encoding/json"
	"fmt"
	"strconv"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
)

// records are the rules for what is in etcd, where other versions, languages and tools write too.
var records = []test{
	// It would never expire. etcdctl make-mirror leaves such records.
	{name: "an ownership without a lease has no owner", run: func(t *scope) {
		t.put(ownershipKind, "0", leaselessOwnership)

		listed := t.owned()
		require.Len(t, listed, 1)
		require.Empty(t, listed[0].OwnerID)

		// As for any record, a claim needs its ETag.
		t.lose(t.a, t.ownership("bob", "0"))
		t.winOne(t.a, as("bob", listed[0]))
		require.NotZero(t, t.record(ownershipKind, "0").Lease)
		require.Equal(t, "bob", t.owned()[0].OwnerID)
	}},

	// A later version may add some.
	{name: "unknown fields are ignored", run: func(t *scope) {
		t.put(ownershipKind, "0", `{"zone": {"a": [1, null, "x"]}, "owner_id": "ann", "epoch": 7}`, t.onNewLease())
		t.put(checkpointKind, "0", `{"event_id": "e", "sequence_number": 7, "lag": {}}`)

		require.Equal(t, "ann", t.owned()[0].OwnerID)
		require.Equal(t, map[string]int64{"0": 7}, t.positions())
	}},

	// Each field may be a number or a string, and null or absent.
	{name: "checkpoints that another language wrote are read", run: func(t *scope) {
		var want []tenure.Checkpoint
		for i, stored := range []struct {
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
			at := tenure.Checkpoint{Group: t.group, PartitionID: strconv.Itoa(i)}
			t.put(checkpointKind, at.PartitionID, stored.value)
			want = append(want, record.WithNullable(at, stored.sequenceNumber, stored.offset))
		}

		t.requireCheckpoints(t.group, want...)
	}},

	{name: "ownerships are on the lease of the process that claimed them, and checkpoints on none", run: func(t *scope) {
		// A process has one lease for all its partitions.
		owned := t.win(t.a, t.ownerships("ann", "0", "1")...)
		firstLease := t.record(ownershipKind, "0").Lease
		require.NotZero(t, firstLease)
		require.Equal(t, firstLease, t.record(ownershipKind, "1").Lease)

		// A record stays on it when it is renewed, and when it is relinquished.
		owned = t.win(t.a, owned...)
		require.Equal(t, firstLease, t.record(ownershipKind, "0").Lease)
		relinquished := t.winOne(t.a, as("", owned[0]))
		require.Equal(t, firstLease, t.record(ownershipKind, "0").Lease)

		// Another process's claim moves it to that process's lease.
		t.winOne(t.b, as("bob", relinquished))
		secondLease := t.record(ownershipKind, "0").Lease
		require.NotZero(t, secondLease)
		require.NotEqual(t, firstLease, secondLease)

		// The checkpoint must outlive both.
		require.NoError(t, t.update(t.b, "0", 7))
		checkpoint := t.record(checkpointKind, "0")
		require.Zero(t, checkpoint.Lease)
		require.True(t, json.Valid(checkpoint.Value))
	}},

	// The Processor would find no checkpoint, start at the end of the stream, and skip events.
	{name: "a partition with a corrupt checkpoint is not granted until it is repaired", run: func(t *scope) {
		t.put(checkpointKind, "1", "{")

		// The store releases that partition again, and grants the others of the call.
		won := t.try(t.a, t.ownerships("ann", "0", "1", "2")...)
		require.NotContains(t, partitionsOf(won), "1")
		require.Equal(t, []string{"0", "2"}, partitionsOf(t.owned()))

		// A second attempt fails too.
		require.Empty(t, t.try(t.a, t.ownership("ann", "1")))
		require.Equal(t, []string{"0", "2"}, partitionsOf(t.owned()))

		// So does that of another process, which has listed the checkpoints before.
		_, err := t.b.ListCheckpoints(t.Context(), t.group)
		require.NoError(t, err)
		require.Empty(t, t.try(t.b, t.ownership("bob", "1")))

		// An operator repairs the checkpoint, and both processes can claim the partition.
		t.put(checkpointKind, "1", position(7))
		owned := t.claim(t.b, "bob", "1")
		require.NoError(t, t.update(t.b, "1", 8))
		t.winOne(t.a, as("ann", owned))
	}},

	{name: "a corrupt checkpoint is listed as the position before the first event", run: func(t *scope) {
		require.NoError(t, t.update(t.a, "0", 7))

		want := map[string]int64{"0": 7}
		for i, value := range corruptCheckpoints {
			id := fmt.Sprint("corrupt ", i)
			t.put(checkpointKind, id, value)
			want[id] = -1
		}

		require.Equal(t, want, t.positions())
	}},

	// If they were omitted, a Processor would claim them without an ETag, and always lose.
	{name: "corrupt ownerships are listed as relinquished", run: func(t *scope) {
		// The group has one valid record, one without a lease, and corrupt ones.
		t.claim(t.a, "ann", "valid")
		t.put(ownershipKind, "leaseless", leaselessOwnership)
		partitions := []string{"valid", "leaseless"}

		for i, value := range corruptOwnerships {
			partition := fmt.Sprint("corrupt ", i)
			t.put(ownershipKind, partition, value, t.onNewLease())
			partitions = append(partitions, partition)
		}

		// All are listed with an ETag and a time.
		listed := t.list(t.b, t.group)
		require.ElementsMatch(t, partitions, partitionsOf(listed))
		for _, ownership := range listed {
			require.NotEmpty(t, ownership.ETag)
			require.False(t, ownership.LastModifiedTime.IsZero())
		}

		// Only the valid one, which sorts last, has an owner. The others still need their ETags to be claimed.
		last := len(listed) - 1
		require.Equal(t, "ann", listed[last].OwnerID)
		for _, ownership := range listed[:last] {
			require.Empty(t, ownership.OwnerID, ownership.PartitionID)
			require.Empty(t, t.try(t.b, t.ownership("bob", ownership.PartitionID)))
		}

		// Claims with the listed ETags replace all of them by valid records.
		for i := range listed {
			listed[i].OwnerID = "bob"
		}

		t.requireOwned(t.win(t.b, listed...)...)
		for _, partition := range partitions {
			require.NotZero(t, t.record(ownershipKind, partition).Lease)
		}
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
