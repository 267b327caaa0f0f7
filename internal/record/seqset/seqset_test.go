package seqset

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// universe is the size of the sets that the tests enumerate, each as a bit mask.
const universe = 6

func numbersIn(mask int) (numbers []int64) {
	for n := range int64(universe) {
		if mask&(1<<n) != 0 {
			numbers = append(numbers, n)
		}
	}

	return numbers
}

func rangesOf(mask int) []Range { return Add([]Range{}, numbersIn(mask)...) }

func TestRemove_InAllSmallSets(t *testing.T) {
	t.Parallel()

	for set := range 1 << universe {
		for n := range int64(universe) {
			require.Equal(t, rangesOf(set&^(1<<n)), Remove(rangesOf(set), n))
		}
	}
}

func TestPreviousAndNext_InAllSmallSets(t *testing.T) {
	t.Parallel()

	for pair := range 1 << (2 * universe) {
		set := pair >> universe
		except := pair % (1 << universe)

		for n := range int64(universe) {
			others := numbersIn(set &^ except &^ (1 << n))
			i, _ := slices.BinarySearch(others, n)

			previous, exists := Previous(rangesOf(set), rangesOf(except), n)
			require.Equal(t, i > 0, exists)
			require.True(t, !exists || previous == others[i-1], "%d before %d in %v", previous, n, others)

			next, exists := Next(rangesOf(set), rangesOf(except), n)
			require.Equal(t, i < len(others), exists)
			require.True(t, !exists || next == others[i], "%d after %d in %v", next, n, others)
		}
	}
}
