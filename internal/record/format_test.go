package record

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
)

// A later format may give the fields any meaning, so it is recognized whatever they contain.
func TestDecodeCheckpoint_RefusesLaterFormat(t *testing.T) {
	t.Parallel()

	for _, value := range []string{
		`{"format":2,"sequence_number":5}`,
		`{"sequence_number":5, "format" : 99}`,
		`{"sequence_number":5,"\u0066ormat":2}`,
		`{"format":2}`,
		`{"sequence_number":{"low":5},"format":2}`,
		`{"sequence_number":5,"ahead":"another syntax","format":2}`,
	} {
		c, _, err := DecodeCheckpoint([]byte(value))
		require.ErrorIs(t, err, tenure.ErrLaterFormat, value)
		require.Zero(t, c, value)
	}
}

func TestDecodeCheckpoint_AcceptsFirstFormat(t *testing.T) {
	t.Parallel()

	for _, value := range []string{
		`{"sequence_number":5,"format":1}`,
		`{"sequence_number":5,"format":null}`,
		`{"sequence_number":5,"owner_id":"\"format\":2"}`,
		`{"sequence_number":5,"unknown":{"format":2}}`,
	} {
		c, _, err := DecodeCheckpoint([]byte(value))
		require.NoError(t, err, value)
		require.Equal(t, tenure.At(5), c.Position, value)
	}
}

// No upgrade would help, so an operator must be able to repair it.
func TestDecodeCheckpoint_InvalidFormatIsCorrupt(t *testing.T) {
	t.Parallel()

	_, _, err := DecodeCheckpoint([]byte(`{"sequence_number":5,"format":"json"}`))

	require.ErrorIs(t, err, tenure.ErrCorruptRecord)
	require.NotErrorIs(t, err, tenure.ErrLaterFormat)
}

// An ownership that counted as corrupt would be unowned, and get a second owner.
func TestDecodeOwnership_IgnoresFormat(t *testing.T) {
	t.Parallel()

	o, _, err := DecodeOwnership([]byte(`{"owner_id":"pod-1","format":2}`))

	require.NoError(t, err)
	require.Equal(t, "pod-1", o.OwnerID)
}
