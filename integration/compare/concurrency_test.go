package compare_test

import (
	"fmt"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
)

const aboutConcurrency = "One partition contains events for 1,000 keys in random order. With a concurrency of 16, " +
	"the handler runs for up to 16 keys at a time. It takes 10 ms per event, simulating a request to a service."

const (
	cpuTime   = "CPU time"
	allocated = "allocations"
)

// concurrency compares concurrent and sequential handler calls within one partition.
func (w *environment) concurrency(t *testing.T, events int) []comparison {
	t.Helper()
	r := &reading{world: w, hub: hubsim.Start(t, hubsim.Options{Partitions: 1, Events: events, BodySize: bodyOfRead})}
	calls := func(concurrency int, work time.Duration) candidate {
		return candidate{"Concurrency " + strconv.Itoa(concurrency), func(t *testing.T) measures {
			return r.handled(t, concurrency, work, events)
		}}
	}
	busy, idle := 10*time.Millisecond, time.Duration(0)
	const unit = "events per second"
	one := calls(1, 0).name
	return []comparison{{
		name: "Concurrent calls in one partition", about: aboutConcurrency,
		candidates: []candidate{calls(64, busy), calls(16, busy), calls(1, busy)},
		rows: []row{
			{measure: rate, unit: unit, scale: 1, subject: calls(16, 0).name, peer: one, target: 15},
			{measure: rate, unit: unit, scale: 1, subject: calls(64, 0).name, peer: one, target: 55},
		},
	}, {
		name: "Concurrent calls with a no-op handler",
		about: fmt.Sprintf("The handler returns immediately. Tenure processes %d events with a concurrency of 16.",
			events),
		candidates: []candidate{calls(16, idle), calls(1, idle)},
		rows: []row{
			{measure: cpuTime, unit: "µs per event", scale: 1e6, lessIsBetter: true, peer: one, target: 0.95},
			{measure: allocated, unit: "per event", scale: 1, lessIsBetter: true, peer: one},
		},
	}}
}

// handled measures a consumer whose handler spends the duration work on each event.
func (r *reading) handled(t *testing.T, concurrency int, work time.Duration, events int) measures {
	t.Helper()
	keys := make([]string, 1000)
	for i := range keys {
		keys[i] = "customer-" + strconv.Itoa(i*7919%len(keys))
	}
	if work > 0 { // for two seconds
		events = min(events, int(2*time.Second/work)*concurrency)
	}
	counted := (&reading{events: int64(events)}).count()
	used := cpuTimeNow(t)
	took := time.Duration(0)
	allocations := mallocs(func() {
		p := program{
			batch: 300, concurrency: concurrency,
			key: func(e hubEvent) string { return keys[e.SequenceNumber*31%int64(len(keys))] },
		}
		if work > 0 {
			p.batch = 1
		}
		stop := r.consumeWith(t, p, func(hubEvent) error {
			counted.add(1)
			if work > 0 {
				<-time.After(work)
			}
			return nil
		})
		counted.rate(t)
		took = time.Since(counted.began)
		stop()
	})
	n := float64(events)
	return measures{
		rate: n / took.Seconds(), cpuTime: (cpuTimeNow(t) - used).Seconds() / n, allocated: allocations / n,
	}
}

func cpuTimeNow(t *testing.T) time.Duration {
	t.Helper()
	var usage syscall.Rusage
	require.NoError(t, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
