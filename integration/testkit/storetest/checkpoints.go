package storetest

import (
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

var checkpoints = []test{
	{name: "the last write wins, without any ownership", run: func(t *scope) {
		for i := range int64(10) {
			store := []CheckpointStore{t.a, t.b}[i%2]
			at := t.checkpoint("0", 100-i)
			at.Position = at.Position.WithOffset(strconv.FormatInt(1000*i, 10))
			require.NoError(t, store.UpdateCheckpoint(t.Context(), at))
			t.requireCheckpoints(t.group, at)
		}
	}},
	{name: "positions come back exactly as written", run: func(t *scope) {
		const exact = 1 << 53 // the integers that every language holds exactly are smaller
		var want []tenure.Checkpoint
		add := func(sequenceNumber *int64, offset *string) {
			c := record.WithNullable(tenure.Checkpoint{
				Group: t.group, PartitionID: strconv.Itoa(len(want)),
			}, sequenceNumber, offset)
			want = append(want, c)
			require.NoError(t, t.a.UpdateCheckpoint(t.Context(), c))
		}
		for _, offset := range []string{
			"", "0", "-0", "7", "007", "+7", "-7", "1e3", "1.0", " 7", "7 ", "0x10", "abc", "@latest", "-1", "3:1442:17", `"7"`,
			"null", "true", "{}", "\n", "\x00", "\u65e5\u672c", "９", "<&>", "\u2028",
			strconv.Itoa(exact - 1), strconv.Itoa(exact), strconv.Itoa(exact + 1),
			strconv.Itoa(1 - exact), strconv.Itoa(-exact), strconv.Itoa(math.MaxInt64), strconv.Itoa(math.MinInt64),
			"9223372036854775808", strings.Repeat("9", 400),
		} {
			add(nil, &offset)
			add(new(int64(0)), &offset)
		}
		for _, sequenceNumber := range []int64{
			0, 1, -1, exact - 1, exact, exact + 1, 1 - exact, -exact, -exact - 1, math.MaxInt64, math.MinInt64,
		} {
			add(&sequenceNumber, nil)
			add(&sequenceNumber, new("5"))
		}
		t.requireCheckpoints(t.group, want...)
	}},
	{name: "a checkpoint without a position is refused before anything is sent", run: func(t *scope) {
		err := t.a.UpdateCheckpoint(t.Context(), tenure.Checkpoint{Group: t.group, PartitionID: "0"})
		t.refused(err, "checkpoint")
	}},
	{name: "an oversize offset is refused before anything is sent", run: func(t *scope) {
		c := t.checkpoint("0", 1)
		c.Position = c.Position.WithOffset(strings.Repeat("x", 2<<20))
		t.refused(t.a.UpdateCheckpoint(t.Context(), c), "checkpoint")
	}},
	{name: "checkpoints outlive owners", run: func(t *scope) {
		owned := t.claim(t.a, "ann", "0")
		require.NoError(t, t.update(t.a, "0", 7))
		owned = t.winOne(t.b, as("bob", owned))
		require.Equal(t, map[string]int64{"0": 7}, t.positions())
		owned = t.winOne(t.b, as("", owned))
		require.Equal(t, map[string]int64{"0": 7}, t.positions())
		t.winOne(t.a, as("ann", owned))
		require.Equal(t, map[string]int64{"0": 7}, t.positions())
	}},
	{name: "a checkpoint leaves the ownership as it is", run: func(t *scope) {
		won := t.claim(t.a, "ann", "0")
		require.NoError(t, t.update(t.a, "0", 7))
		t.requireOwned(won)
		t.winOne(t.a, won)
	}},
	{name: "the caller's positions are not kept nor changed", run: func(t *scope) {
		sequenceNumber, offset := int64(7), "70"
		c := tenure.Checkpoint{Group: t.group, PartitionID: "0", Position: tenure.At(sequenceNumber).WithOffset(offset)}
		require.NoError(t, t.a.UpdateCheckpoint(t.Context(), c))
		require.EqualValues(t, 7, sequenceNumber)
		require.Equal(t, "70", offset)
		want := t.checkpoint("0", 7)
		want.Position = want.Position.WithOffset("70")
		t.requireCheckpoints(t.group, want)
	}},
	{name: "a partition's writes keep their order among many", run: func(t *scope) {
		const partitions, writes = 100, 10
		t.win(t.a, t.ownerships("ann", harness.Partitions(partitions)...)...)
		errs := make([]error, partitions)
		want := make(map[string]int64, partitions)
		var writers sync.WaitGroup
		for i, p := range harness.Partitions(partitions) {
			want[p] = writes
			writers.Go(func() {
				for n := range int64(writes) {
					if errs[i] = t.update(t.a, p, n+1); errs[i] != nil {
						return
					}
				}
			})
		}
		writers.Wait()
		for _, err := range errs {
			require.NoError(t, err)
		}
		require.Equal(t, want, t.positions())
	}},
	// Many callers write to one partition while another one reads. A read must never return a stale value: no other
	// write may have both started after the value was acknowledged and been acknowledged before the read started.
	{name: "concurrent writes to one partition never go back", run: func(t *scope) {
		const writers, writes = 32, 8
		type call struct{ begin, end int64 }
		var clock atomic.Int64
		t.claim(t.a, "ann", "0")
		require.NoError(t, t.update(t.a, "0", 0))

		written := make([]call, 1+writers*writes) // by sequence number
		errs := make([]error, writers)
		var writing sync.WaitGroup
		for i := range writers {
			writing.Go(func() {
				for n := range writes {
					sequenceNumber := 1 + i*writes + n
					begin := clock.Add(1)
					if errs[i] = t.update(t.a, "0", int64(sequenceNumber)); errs[i] != nil {
						return
					}
					written[sequenceNumber] = call{begin, clock.Add(1)}
				}
			})
		}
		type reading struct {
			call

			sequenceNumber int64
		}
		var readings []reading
		done := make(chan struct{})
		go func() {
			writing.Wait()
			close(done)
		}()
		for last := false; !last; {
			select {
			case <-done:
				last = true
			default:
			}
			begin := clock.Add(1)
			found := t.positions()["0"]
			readings = append(readings, reading{call{begin, clock.Add(1)}, found})
		}
		for _, err := range errs {
			require.NoError(t, err)
		}
		for _, r := range readings {
			found := written[r.sequenceNumber]
			require.Less(t, found.begin, r.end, "%d was read before it was written", r.sequenceNumber)
			for n, w := range written {
				require.False(t, w.begin > found.end && w.end < r.begin,
					"%d was read although %d had overwritten it", r.sequenceNumber, n)
			}
		}
	}},
}
