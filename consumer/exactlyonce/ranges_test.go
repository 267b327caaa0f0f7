package exactlyonce

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/internal/record/seqset"
)

func TestMerge_ReturnsUnion(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 2))
	for range 200 {
		var merged, want []seqset.Range
		for range 12 {
			from := random.Int64N(50)
			r := seqset.Range{From: from, To: from + random.Int64N(6)}
			merged = merge(merged, r)
			for event := r.From; event <= r.To; event++ {
				if !seqset.Has(want, event) {
					want = seqset.Add(want, event)
				}
			}
			require.Equal(t, want, merged)
		}
	}
}
