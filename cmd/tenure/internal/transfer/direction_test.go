package transfer

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/tenure-go/tenure"
)

func TestDirectionOf_ComparesWhatBothPositionsHave(t *testing.T) {
	t.Parallel()
	both := tenure.At(9).WithOffset("900")

	for name, test := range map[string]struct {
		stored, next tenure.Position
		want         Direction
	}{
		"no checkpoint":       {tenure.Position{}, tenure.Earliest(), Forward},
		"higher number":       {both, tenure.At(10), Forward},
		"same number":         {both, tenure.At(9), Nowhere},
		"lower number":        {both, tenure.At(8), Back},
		"higher offset":       {both, tenure.AtOffset("1000"), Forward},
		"same offset":         {both, tenure.AtOffset("900"), Nowhere},
		"lower offset":        {both, tenure.AtOffset("99"), Back},
		"opaque offsets":      {tenure.AtOffset("1:9"), tenure.AtOffset("1:10"), Back},
		"no field in common":  {tenure.At(9), tenure.AtOffset("1000"), Back},
		"from the very start": {tenure.Earliest(), tenure.AtOffset("0"), Forward},
	} {
		assert.Equal(t, test.want, DirectionOf(test.stored, test.next), name)
	}
}
