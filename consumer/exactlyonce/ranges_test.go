package exactlyonce

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/internal/record/seqset"
)

// Merging random ranges gives the same set as adding their events one by one, whether the ranges overlap, adjoin or are
// apart.
func TestMerge_ReturnsUnion(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 2))

	for range 200 {
		var merged, want []seqset.Range

		// Short ranges of small numbers often touch each other.
		for range 12 {
			from := random.Int64N(50)
			added := seqset.Range{From: from, To: from + random.Int64N(6)}

			merged = merge(merged, added)
			want = addEach(want, added)
			require.Equal(t, want, merged)
		}
	}
}

// addEach is the model of merge.
func addEach(set []seqset.Range, added seqset.Range) []seqset.Range {
	for event := added.From; event <= added.To; event++ {
		if !seqset.Has(set, event) {
			set = seqset.Add(set, event)
		}
	}

	return set
}
