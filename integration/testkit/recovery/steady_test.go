package recovery

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
)

// This measures the fleet of docs/scaling.md without a fault, except that etcd's CPU is suddenly limited.
func TestSteadyFleet_NeedsCPUForCheckpoints(t *testing.T) {
	testkit.SkipUnlessSoak(t) // Each trial takes half a minute.
	t.Parallel()
	trials := testkit.SoakTrials(t, 1)

	countDisturbed := func(c Case) (disturbed int) {
		c.play = func(f *fleet) {
			beginAtRest(f)
			f.resetCounts()
			<-time.After(2 * time.Minute)

			// Handlers that have stopped now start again, and are counted.
			f.etcd.SetCapacity(etcdsim.Capacity{CPUs: 1})
		}

		for range trials {
			if c.Run(t).Starts > 0 {
				disturbed++
			}
		}

		t.Logf("%v CPUs, checkpoints %v: handlers stopped in %d of %d runs", c.CPUs, c.Checkpoints, disturbed, trials)
		return disturbed
	}

	assert.Zero(t, countDisturbed(Case{CPUs: 0.1}))
	assert.Equal(t, trials, countDisturbed(Case{CPUs: 0.1, Checkpoints: true}))
	assert.Zero(t, countDisturbed(Case{CPUs: 0.16, Checkpoints: true}))
}
