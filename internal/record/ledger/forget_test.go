package ledger_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/internal/record/ledger"
)

// An owner that misread a request would lose events or repeat them, so the record counts as corrupt instead.
func TestDecodeForget_RejectsOtherTexts(t *testing.T) {
	t.Parallel()

	for _, text := range []string{"id=x", "truncated=3", "id=x truncated=three", "id=x reapply=-2", "id=x reapply=3 all"} {
		got, ok := ledger.DecodeForget(text)
		require.False(t, ok, text)
		require.EqualValues(t, ledger.Never, got.After(), text)
	}
}
