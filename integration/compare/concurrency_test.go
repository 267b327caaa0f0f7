package compare_test

import (
	"strconv"
	"testing"
	"time"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
)

// benchConcurrency compares concurrent and sequential handler calls within one partition.
func benchConcurrency(t *testing.T, m mode) figures {
	const work = 10 * time.Millisecond
	hub := hubsim.Start(t, hubsim.Options{Partitions: 1, Events: 50_000, BodySize: bodyOfRead})
	r := &reading{world: newEnvironmentWithProcess(t), hub: hub}
	key := func(e hubEvent) string { return "customer-" + strconv.FormatInt(e.SequenceNumber*31*7919%1000, 10) }

	calls := func(concurrency int) candidate {
		return func(t *testing.T) measures {
			events := int64(2*time.Second/work) * int64(concurrency) // for two seconds
			counted := (&reading{events: events}).count()
			defer r.consumeWith(t, program{batch: 1, concurrency: concurrency, key: key}, func(hubEvent) error {
				counted.add(1)
				<-time.After(work)
				return nil
			})()
			return counted.rate(t)
		}
	}

	s := interleaveWarm(t, m.rounds(), calls(1), calls(16), calls(64))
	return figures{
		"16": moreIsBetter(s[1][rate], s[0][rate]),
		"64": moreIsBetter(s[2][rate], s[0][rate]),
	}
}
