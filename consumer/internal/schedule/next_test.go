package schedule

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// While the CPUs are saturated, every other call is withdrawn. That must not always be the retry.
func TestWithdraw_KeepsTurnOfRetry(t *testing.T) {
	f := newFeeder(2)
	f.feed("down")
	failed := f.Next(f.now, 1, 0)
	f.CountFailure(failed, errBroken, f.now)
	f.End(failed)

	f.feed("up")
	f.now = f.now.Add(time.Minute)
	withdrawn := f.Next(f.now, 1, 0)
	require.True(t, withdrawn.retry)
	f.Withdraw(withdrawn)

	require.True(t, f.Next(f.now, 1, 0).retry)
	require.False(t, f.Next(f.now, 1, 0).retry)
}

// The oldest failed event holds back the checkpoint, and is the one that an operator is told about. It must not wait
// for all the retries that an outage has left behind.
func TestNext_RetriesOldestWithinMinuteAfterOutage(t *testing.T) {
	// The first calls of 200 keys fail. The oldest event's call fails last, so its retry is the last in line.
	f := newFeeder(2)
	f.feed("oldest")
	oldest := f.Next(f.now, 1, 0)

	for key := range 200 {
		f.feed(strconv.Itoa(key))
		c := f.Next(f.now, 1, 0)
		f.CountFailure(c, errBroken, f.now)
		f.End(c)
	}

	f.now = f.now.Add(time.Second)
	f.CountFailure(oldest, errBroken, f.now)
	f.End(oldest)

	// The outage ends, and each retry takes a second.
	for range 60 {
		f.Succeeded(f.Next(f.now, 1, 0))
		f.now = f.now.Add(time.Second)
	}

	require.Equal(t, "oldest", f.Next(f.now, 1, 0).events[0].key.name)
}

// The documented cost of a failing key depends on this limit.
func TestNext_StopsOtherKeysWhenListHas64KiB(t *testing.T) {
	f := newFeeder(2)
	f.feed("down")
	failed := f.Next(f.now, 1, 0)
	f.CountFailure(failed, errBroken, f.now)
	f.End(failed)

	// Every second event waits for that key, so each of the others adds a range.
	for range 30_000 {
		f.feed("up")
		f.feed("down")
		if c := f.Next(f.now, 1, 0); c != nil {
			f.Succeeded(c)
		}
	}

	_, list := f.Checkpoint()
	require.GreaterOrEqual(t, len(list), 64<<10)
	require.LessOrEqual(t, len(list), 64<<10+measureAfter)
}
