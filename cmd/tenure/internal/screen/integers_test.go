package screen

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestQuoteIntegers_ChangesOnlyUnsafeIntegers(t *testing.T) {
	const unchanged = `{"9007199254740993": ["at 9007199254740993", 9007199254740991, 1e30, 0.9007199254740993, `

	quoted := QuoteIntegers([]byte(unchanged + "9007199254740992, -9007199254740993]}\n"))

	//nolint:testifylint // The whitespace must be unchanged too.
	require.Equal(t, unchanged+`"9007199254740992", "-9007199254740993"]}`+"\n", string(quoted))
}
