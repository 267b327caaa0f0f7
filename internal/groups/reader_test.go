package groups

import (
	"math/rand/v2"
	"strconv"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/record"
)

// The test plays the watch, which delivers events late, loses some, and restarts. The reader must equal a new one after
// each read, and after catching up unless an event was lost.
func TestReader_EqualsFreshRead(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		client, _ := etcdsim.New(t, 1).Client()
		s := startStore(t, client, nil)
		group := harness.Group(t)
		random := harness.Random(t)
		granted, err := client.Grant(t.Context(), 3600)
		require.NoError(t, err)

		reader := s.NewReader(group)
		var delayed []*clientv3.Event
		lost := false
		for range 1000 {
			for range random.IntN(4) {
				e := changeRecord(t, client, s.Store.Session.Keys.Group(group), granted.ID, random)
				if random.IntN(10) == 0 {
					lost = true
				} else if e != nil {
					delayed = append(delayed, e)
				}
			}

			// A restarted watch does not deliver the events from before its listing.
			if random.IntN(20) == 0 {
				reader.watchRestarted()
				delayed = nil
			}
			delivered := random.IntN(len(delayed) + 1)
			if random.IntN(2) == 0 {
				delivered = len(delayed)
			}
			reader.collect(delayed[:delivered])
			delayed = delayed[delivered:]

			caughtUp := false
			if random.IntN(3) > 0 {
				_, caughtUp = reader.CatchUp()
			}
			if caughtUp && (lost || len(delayed) > 0) {
				continue
			}
			if !caughtUp {
				_, err := reader.Read(t.Context())
				require.NoError(t, err)
				lost = false
			}

			fresh := s.NewReader(group)
			_, err := fresh.Read(t.Context())
			require.NoError(t, err)
			fresh.Gone = reader.Gone
			fresh.Revision = reader.Revision
			require.Equal(t, fresh.Snapshot, reader.Snapshot)
		}
	})
}

// The watch reports one finished part after the other. A reader that decoded or copied the earlier ones would make a
// job quadratic.
//
//nolint:paralleltest // It counts the allocations of the process.
func TestReader_CatchUpDoesNotAllocateForEarlierParts(t *testing.T) {
	const few, many = 10, 10_000

	// Under the race detector, sync.Pool drops objects at random, so the counts are not exactly equal.
	require.Less(t, allocationsPerPart(t, many), 1.5*allocationsPerPart(t, few))
}

// allocationsPerPart returns the allocations of an update for one newly finished part, in a job with earlier ones.
func allocationsPerPart(t *testing.T, earlier int) (allocations float64) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		client, _ := etcdsim.New(t, 1).Client()
		s := startStore(t, client, nil)
		group := harness.Group(t)

		reader := s.NewReader(group)
		_, err := reader.Read(t.Context())
		require.NoError(t, err)

		parts := 0
		finish := func() {
			parts++
			key := s.Store.Session.Keys.Control(group, string(Finished), strconv.Itoa(parts))
			kv := &mvccpb.KeyValue{Key: []byte(key), Value: []byte("{}"), ModRevision: reader.Revision + 1}
			reader.collect([]*clientv3.Event{{Type: clientv3.EventTypePut, Kv: kv}})
		}
		for range earlier {
			finish()
		}
		reader.CatchUp()

		allocations = testing.AllocsPerRun(100, func() {
			finish()
			reader.CatchUp()
		})
		require.Len(t, reader.Controls.Finished, parts)
	})
	return allocations
}

// changeRecord puts or deletes a random record, and returns the event, if there is one.
func changeRecord(
	t *testing.T, client *clientv3.Client, prefix string, lease clientv3.LeaseID, random *rand.Rand,
) *clientv3.Event {
	t.Helper()
	name := strconv.Itoa(random.IntN(2))
	control := `{"reason":"` + strconv.Itoa(random.Int()) + `"}`
	choices := [][2]string{
		{"member/" + name, string(record.Encode(memberNamed(name, strconv.Itoa(random.Int()))))},
		{"grace/" + name, `{"seconds":1}`},
		{"control/partitions", `{"partitions":["` + name + `"]}`},
		{"control/attempts/" + name, `{"count":1}`},
		{"control/finished/" + name, control},
		{"control/exclude/0/" + name, control},
		{"control/unknown/" + name, control},
	}
	choice := choices[random.IntN(len(choices))]
	key := prefix + choice[0]
	value := choice[1]

	switch random.IntN(6) {
	case 0, 1:
		deleted, err := client.Delete(t.Context(), key)
		require.NoError(t, err)
		if deleted.Deleted == 0 {
			return nil
		}
		return &clientv3.Event{
			Type: clientv3.EventTypeDelete, Kv: &mvccpb.KeyValue{Key: []byte(key), ModRevision: deleted.Header.Revision},
		}
	case 2:
		value = "corrupt"
	case 3:
		lease = clientv3.NoLease
	}

	_, err := client.Put(t.Context(), key, value, clientv3.WithLease(lease))
	require.NoError(t, err)
	found, err := client.Get(t.Context(), key)
	require.NoError(t, err)
	return &clientv3.Event{Type: clientv3.EventTypePut, Kv: found.Kvs[0]}
}

// etcd is restored to a revision that the view has reached, but an event from after it is still waiting to be applied.
func TestReader_DropsEventsFromBeforeRestore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, _ := etcdsim.New(t, 1).Client()
		s := startStore(t, client, nil)
		group := harness.Group(t)
		r := s.NewReader(group)
		putAndRead := func(key, value string) {
			_, err := client.Put(t.Context(), key, value)
			require.NoError(t, err)
			_, err = r.Read(t.Context())
			require.NoError(t, err)
		}

		key := s.Store.Session.Keys.Control(group, controlPartitions)
		putAndRead(key, `{"partitions":["0","1"]}`)
		lost := &mvccpb.KeyValue{Key: []byte(key), Value: []byte(`{"partitions":["0"]}`), ModRevision: r.Revision + 3}
		r.collect([]*clientv3.Event{{Kv: lost}})

		for range 5 {
			putAndRead("other", "")
			require.Equal(t, []string{"0", "1"}, r.Controls.Partitions)
		}
	})
}
