package storetest

import (
	"errors"
	"math"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/record"
)

// checkpoints are the rules of UpdateCheckpoint that the SDKs expect of any store. See processors for the fence.
var checkpoints = []test{
	// A program may set start positions without claiming anything.
	{name: "in an unowned partition, the last write wins", run: func(t *scope) {
		// The two stores take turns. The sequence numbers fall while the offsets rise.
		for i := range int64(10) {
			store := []CheckpointStore{t.a, t.b}[i%2]
			at := t.checkpoint("0", 100-i)
			at.Position = at.Position.WithOffset(strconv.FormatInt(1000*i, 10))

			require.NoError(t, store.UpdateCheckpoint(t.Context(), at))
			t.requireCheckpoints(t.group, at)
		}
	}},

	{name: "positions are listed exactly as they were written", run: func(t *scope) {
		const exact = 1 << 53 // Every language holds smaller integers exactly.

		// Each position gets its own partition.
		var want []tenure.Checkpoint
		write := func(sequenceNumber *int64, offset *string) {
			at := tenure.Checkpoint{Group: t.group, PartitionID: strconv.Itoa(len(want))}
			at = record.WithNullable(at, sequenceNumber, offset)

			require.NoError(t, t.a.UpdateCheckpoint(t.Context(), at))
			want = append(want, at)
		}

		// Offsets are opaque, even if they look like numbers or JSON.
		for _, offset := range []string{
			"", "0", "-0", "7", "007", "+7", "-7", "1e3", "1.0", " 7", "7 ", "0x10", "abc", "@latest", "-1", "3:1442:17", `"7"`,
			"null", "true", "{}", "\n", "\x00", "\u65e5\u672c", "９", "<&>", "\u2028",
			strconv.Itoa(exact - 1), strconv.Itoa(exact), strconv.Itoa(exact + 1),
			strconv.Itoa(1 - exact), strconv.Itoa(-exact), strconv.Itoa(math.MaxInt64), strconv.Itoa(math.MinInt64),
			"9223372036854775808", strings.Repeat("9", 400),
		} {
			write(nil, &offset)
			write(new(int64(0)), &offset)
		}

		// Sequence numbers have all 64 bits.
		for _, sequenceNumber := range []int64{
			0, 1, -1, exact - 1, exact, exact + 1, 1 - exact, -exact, -exact - 1, math.MaxInt64, math.MinInt64,
		} {
			write(&sequenceNumber, nil)
			write(&sequenceNumber, new("5"))
		}

		t.requireCheckpoints(t.group, want...)
	}},

	{name: "a checkpoint without a position is rejected before anything is sent", run: func(t *scope) {
		at := tenure.Checkpoint{Group: t.group, PartitionID: "0"}

		t.requireInvalid(t.a.UpdateCheckpoint(t.Context(), at), "checkpoint")
	}},

	{name: "an oversize offset is rejected before anything is sent", run: func(t *scope) {
		at := t.checkpoint("0", 1)
		at.Position = at.Position.WithOffset(strings.Repeat("x", 2<<20))

		t.requireInvalid(t.a.UpdateCheckpoint(t.Context(), at), "checkpoint")
	}},

	{name: "checkpoints outlive owners", run: func(t *scope) {
		owned := t.claim(t.a, "ann", "0")
		require.NoError(t, t.update(t.a, "0", 7))

		// The partition is stolen.
		owned = t.winOne(t.b, as("bob", owned))
		require.Equal(t, map[string]int64{"0": 7}, t.positions())

		// It is relinquished.
		owned = t.winOne(t.b, as("", owned))
		require.Equal(t, map[string]int64{"0": 7}, t.positions())

		// It is claimed again.
		t.winOne(t.a, as("ann", owned))
		require.Equal(t, map[string]int64{"0": 7}, t.positions())
	}},

	// Otherwise the Processor's next renewal would lose.
	{name: "a checkpoint does not change the ownership", run: func(t *scope) {
		owned := t.claim(t.a, "ann", "0")

		require.NoError(t, t.update(t.a, "0", 7))

		t.requireOwned(owned)
		t.winOne(t.a, owned)
	}},

	// The store sends concurrent writes in shared transactions.
	{name: "each partition's writes keep their order while many partitions write", run: func(t *scope) {
		const writes = 10
		ids := harness.Partitions(100)
		t.win(t.a, t.ownerships("ann", ids...)...)

		// Each partition has one reader, which counts up.
		errs := make([]error, len(ids))
		var readers sync.WaitGroup
		for i, id := range ids {
			readers.Go(func() {
				for n := int64(1); n <= writes && errs[i] == nil; n++ {
					errs[i] = t.update(t.a, id, n)
				}
			})
		}

		readers.Wait()
		require.NoError(t, errors.Join(errs...))

		// Each ends at its last write.
		want := make(map[string]int64, len(ids))
		for _, id := range ids {
			want[id] = writes
		}

		require.Equal(t, want, t.positions())
	}},

	// The store may skip a write that a later one replaces before it is sent. No listing must be able to tell.
	{name: "a listing is never stale during concurrent writes to one partition", run: func(t *scope) {
		t.claim(t.a, "ann", "0")
		require.NoError(t, t.update(t.a, "0", 0))

		writes, reads := t.readDuringConcurrentWrites()

		for _, read := range reads {
			// The listed checkpoint is from a write that began before the listing ended.
			found := writes[read.sequenceNumber]
			require.Less(t, found.begin, read.end, "%d was read before it was written", read.sequenceNumber)

			// No other write lies entirely between that one and the listing.
			for _, other := range writes {
				require.False(t, other.begin > found.end && other.end < read.begin,
					"%d was read although %d had overwritten it", read.sequenceNumber, other.sequenceNumber)
			}
		}
	}},
}

// access is a call that has written or read a checkpoint. Its times are those of a logical clock.
type access struct {
	sequenceNumber int64
	begin, end     int64
}

// readDuringConcurrentWrites lets many callers write distinct checkpoints to partition 0, and lists it until after the
// last one. The writes are indexed by sequence number. The first stands for checkpoint 0, from before all others.
func (t *scope) readDuringConcurrentWrites() (writes, reads []access) {
	t.Helper()
	const writers, writesEach = 32, 8
	var clock atomic.Int64

	writes = make([]access, 1+writers*writesEach)
	errs := make([]error, writers)
	var finished atomic.Int64
	var writing sync.WaitGroup
	defer writing.Wait()

	for i := range int64(writers) {
		writing.Go(func() {
			defer finished.Add(1)

			for n := 1 + i*writesEach; n <= (i+1)*writesEach && errs[i] == nil; n++ {
				begin := clock.Add(1)
				errs[i] = t.update(t.a, "0", n)
				writes[n] = access{sequenceNumber: n, begin: begin, end: clock.Add(1)}
			}
		})
	}

	for isLast := false; !isLast; {
		isLast = finished.Load() == writers

		begin := clock.Add(1)
		found := t.positions()["0"]
		reads = append(reads, access{sequenceNumber: found, begin: begin, end: clock.Add(1)})
	}

	require.NoError(t, errors.Join(errs...))

	return writes, reads
}
