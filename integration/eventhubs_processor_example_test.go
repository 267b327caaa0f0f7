//go:build integration

package integration_test

import (
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/build"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
)

var buildProcessor = sync.OnceValues(func() (string, error) { return build.Command("examples/processor") })

// SIGTERM finds each reader in the middle of a batch, because the hub never lets up.
func TestProcessorExample_RestartRepeatsNothing(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	program, err := buildProcessor()
	require.NoError(t, err)
	s := newHubTest(t, hubsim.Options{Partitions: 4, AppendRate: 200})

	for _, name := range []string{"first", "second", "third"} {
		process := s.runExample(program, name)
		s.awaitShares(map[string]int{name: 4})
		process.stop()
	}

	s.requireOnceInOrder()
}

// These are the steps of docs/go/processor.md.
func TestProcessorExample_SurvivesJoinAndCrash(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	program, err := buildProcessor()
	require.NoError(t, err)
	s := newHubTest(t, hubsim.Options{Partitions: 4, AppendRate: 200})

	// The second process takes half of the partitions.
	first := s.runExample(program, "first")
	s.awaitShares(map[string]int{"first": 4})
	second := s.runExample(program, "second")
	s.awaitShares(map[string]int{"first": 2, "second": 2})

	// The first process is killed, and the second takes over the rest.
	first.kill()
	s.awaitShares(map[string]int{"second": 4})
	s.awaitAll()
	second.stop()

	// No event is missing. The processes have a pipe each, so their lines may have been read in any order.
	for partition, handled := range s.handled {
		var numbers []int64
		for _, h := range handled {
			numbers = append(numbers, h.sequence)
		}

		slices.Sort(numbers)
		numbers = slices.Compact(numbers)
		require.Equal(t, numbersBelow(len(numbers)), numbers, "partition %s", partition)
	}
}
