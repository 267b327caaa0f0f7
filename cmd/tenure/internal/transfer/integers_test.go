package transfer

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestReadLines_AcceptsLargeNumbersInBothForms(t *testing.T) {
	for _, number := range []string{`9007199254740993`, `"9007199254740993"`} {
		read, err := ReadLines(strings.NewReader(`{"group":"a/b","partition":"0","sequence_number":` + number + `}`))

		require.NoError(t, err)
		require.Equal(t, int64(1<<53+1), read[0].Checkpoint.Position.SequenceNumber())
	}
}
