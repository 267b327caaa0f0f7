//go:build integration

package integration_test

import (
	"testing"
	"time"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// Four consumers share 16 partitions and print 200,000 events. 40,000 of them arrive during the test.
func TestConsume_FourProcessesPrintEveryEvent(t *testing.T) {
	const goal = 200_000
	stream := hub{hubsim.Start(t, hubsim.Options{Partitions: 16, Events: 160_000, AppendRate: 4_000})}
	f := newFleet(t, stream, etcdtest.Start(t).Endpoints())
	began := time.Now()
	f.start("a", "b", "c", "d")
	f.awaitShared("a", "b", "c", "d")
	f.await("200,000 events are printed", func() bool {
		total := int64(0)
		for _, covered := range f.covered {
			total += covered
		}
		return total >= goal
	})
	events := f.awaitCaughtUp()
	took := time.Since(began)
	f.leave("a", "b", "c", "d")
	checkpoints := f.requireGuarantees()
	t.Logf("%d events printed in %v, %.0f per second; %d repeated when partitions moved; %d checkpoints",
		events, took.Round(time.Millisecond), float64(events)/took.Seconds(), f.repeated, checkpoints)
}
