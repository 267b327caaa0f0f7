package testkit

import (
	"io/fs"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
)

// Interval is the part of a scenario to which a time limit applies.
type Interval struct {
	Start  time.Time
	Length time.Duration
}

// Since returns the interval from start until now.
func Since(start time.Time) Interval { return Interval{Start: start, Length: time.Since(start)} }

// Within runs a scenario in a subtest, and checks that the interval that it returns is shorter than the limit.
//
// A miss fails the test, unless CPU or disk stalls during that interval may explain the excess. In that case, Within
// runs the scenario again, and passes once most tries have met the limit. After three such misses, it skips the test.
// So check a guarantee in virtual time too.
//
// Within also skips the test with -short.
func Within(t *testing.T, limit time.Duration, scenario func(t *testing.T) Interval) {
	t.Helper()
	if testing.Short() {
		t.Skip("measures wall-clock time")
	}

	var tries []try
	for {
		var measured Interval
		var passed bool
		stalls := recordStalls(func() {
			passed = t.Run(strconv.Itoa(len(tries)), func(t *testing.T) { measured = scenario(t) })
		})
		if !passed {
			return
		}

		latest := try{took: measured.Length, stalled: stalls.during(measured)}
		tries = append(tries, latest)
		t.Logf("took %v, limit %v; processes were stalled for %v of that", latest.took, limit, latest.stalled)

		switch judge(tries, limit) {
		case met:
			return
		case missed:
			t.Fatalf("want less than %v, got %v, of which stalls explain %v", limit, latest.took, latest.stalled)
		case overloaded:
			t.Skipf("the machine was overloaded in %d tries, so the limit of %v was not checked", maxMisses, limit)
		case undecided:
		}
	}
}

// try is the measurement of one run of a scenario.
type try struct{ took, stalled time.Duration }

type verdict int

const (
	undecided verdict = iota
	met
	missed
	overloaded
)

// maxMisses is the number of misses after which the median of five tries cannot meet the limit.
const maxMisses = 3

func judge(tries []try, limit time.Duration) verdict {
	var timely, excused int
	for _, each := range tries {
		switch {
		case each.took < limit:
			timely++
		case each.took-2*each.stalled < limit:
			// The kernel averages stalls over the busy CPUs. If processes queue for one of two, it reports half of their
			// wait.
			excused++
		default:
			return missed
		}
	}

	switch {
	case timely > excused:
		return met
	case excused >= maxMisses:
		return overloaded
	default:
		return undecided
	}
}

// stallHistory holds samples of [stalled], oldest first. A scenario cannot take them itself, because it may learn only
// afterwards, from the reports of other processes, when its interval began.
type stallHistory []stallSample

type stallSample struct {
	at    time.Time
	total time.Duration
}

// samplePeriod spans several ticks of the kernel, which drops the stalls between reads that are less than one apart.
const samplePeriod = 25 * time.Millisecond

// recordStalls samples the machine's stalls while it calls run.
func recordStalls(run func()) stallHistory {
	var history stallHistory
	sample := func() { history = append(history, stallSample{total: stalled(), at: time.Now()}) }
	sample()

	done := make(chan struct{})
	var sampler sync.WaitGroup
	sampler.Go(func() {
		for {
			select {
			case <-time.After(samplePeriod):
				sample()
			case <-done:
				sample()
				return
			}
		}
	})

	func() {
		defer sampler.Wait()
		defer close(done)
		run()
	}()

	return history
}

// during returns the stalls in an interval. Those between two samples count for no longer than the interval overlaps
// that period.
func (h stallHistory) during(interval Interval) (total time.Duration) {
	for i := 1; i < len(h); i++ {
		from := max(h[i-1].at.Sub(interval.Start), 0)
		to := min(h[i].at.Sub(interval.Start), interval.Length)
		if from < to {
			total += min(h[i].total-h[i-1].total, to-from)
		}
	}

	return total
}

// stalled returns the total time since boot in which at least one process waited for a CPU or a disk. It reads Linux's
// pressure stall information (https://docs.kernel.org/accounting/psi.html), and returns 0 on other systems.
func stalled() (total time.Duration) {
	for _, resource := range []string{"cpu", "io"} {
		pressure, _ := fs.ReadFile(os.DirFS("/proc/pressure"), resource)
		some, _, _ := strings.Cut(string(pressure), "\n")
		_, value, _ := strings.Cut(some, "total=")
		microseconds, _ := strconv.ParseInt(value, 10, 64)
		total += time.Duration(microseconds) * time.Microsecond
	}
	return total
}

// Sleep waits while a fault is active, or until the test ends.
func Sleep(t *testing.T, fault time.Duration) {
	t.Helper()
	timer := time.NewTimer(fault)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-t.Context().Done():
	}
}

// Clock returns a clock for lease.Options that follows Go's monotonic clock. In a synctest bubble, that is virtual
// time.
func Clock() func() time.Duration {
	began := time.Now()
	return func() time.Duration { return time.Since(began) }
}
