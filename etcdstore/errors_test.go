package etcdstore

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/validate"
)

// The error for a corrupt record tells a program and an operator which record it is, and what is wrong with it.
func TestRecordError_NamesRecordAndField(t *testing.T) {
	t.Parallel()
	const key = "/tenure/v1/ns/hub/cg/checkpoint/0"
	_, _, cause := record.DecodeCheckpoint([]byte(`{"offset":1.5}`))
	err := fmt.Errorf("listing: %w", record.Corrupt(unreadable(key, 12), cause))

	// The record is at fault, not the caller.
	require.ErrorIs(t, err, tenure.ErrCorruptRecord)
	require.NotErrorIs(t, err, tenure.ErrInvalidArgument)

	var corrupt *tenure.RecordError
	require.ErrorAs(t, err, &corrupt)
	require.Equal(t, key, corrupt.Key)
	require.Equal(t, "12", corrupt.ETag)
	require.Equal(t, "offset", corrupt.Field)
	require.Equal(t, "1.5", corrupt.Value)

	require.EqualError(t, err, `listing: corrupt record "/tenure/v1/ns/hub/cg/checkpoint/0" at revision 12: `+
		`offset is "1.5": not a 64-bit integer`)
}

// The message says what is wrong with a value, and quotes what was stored.
func TestRecordError_DescribesCorruptValue(t *testing.T) {
	t.Parallel()

	for value, want := range map[string]string{
		`{}`:                   `owner_id: missing`,
		`{"owner_id":7}`:       `owner_id is "7": not a string`,
		`pod-1`:                `not valid JSON: "pod-1"`,
		"{\"owner_id\":\"\xff": `not valid JSON: "{\"owner_id\":\"\xff"`,
	} {
		_, _, cause := record.DecodeOwnership([]byte(value))
		require.EqualError(t, record.Corrupt(unreadable("k", 1), cause), `corrupt record "k" at revision 1: `+want)
	}
}

// A key that is not in its canonical encoding is corrupt too, and the message gives the right one.
func TestRecordError_DescribesCorruptKey(t *testing.T) {
	t.Parallel()

	_, _, _, cause := record.Keys{Prefix: record.DefaultPrefix}.Parse("/tenure/v1/ns/hub/cg/member/a%2fb")
	require.EqualError(t, record.Corrupt(unreadable("k", 1), cause),
		`corrupt record "k" at revision 1: key segment is "a%2fb": should be encoded as "a%2Fb"`)
}

// errors.Is finds the reason for which a record is corrupt.
func TestRecordError_WrapsCause(t *testing.T) {
	t.Parallel()

	cause := errors.New("a cause")
	require.ErrorIs(t, record.Corrupt(unreadable("k", 1), cause), cause)
}

// Each invalid argument gets one line, which says what was found and what was expected.
func TestArgumentError_DescribesEachProblem(t *testing.T) {
	t.Parallel()
	err := validate.Group(tenure.Group{Stream: "orders", Name: "\xff"}).Err()

	require.ErrorIs(t, err, tenure.ErrInvalidArgument)
	require.NotErrorIs(t, err, tenure.ErrCorruptRecord)
	require.EqualError(t, err, `invalid argument: group.Namespace is "", want a non-empty string`+"\n"+
		`invalid argument: group.Name is "\xff", want valid UTF-8`)
}

// Messages stay short, valid and on one line, whatever the value is.
func TestArgumentError_TruncatesLongValues(t *testing.T) {
	t.Parallel()

	for _, unit := range []string{"a", "\n", "ü", "😀", "\xff", "\x80"} {
		// The shift moves the limit to each byte of a multibyte character.
		for shift := range 4 {
			value := strings.Repeat("a", shift) + strings.Repeat(unit, 1<<16)
			message := (&tenure.ArgumentError{Field: "f", Value: value, Want: "less"}).Error()

			require.Less(t, len(message), 8*128)
			require.NotContains(t, message, "\n")
			require.True(t, utf8.ValidString(message))
			require.Contains(t, message, fmt.Sprintf("(%d bytes)", len(value)))

			// A character that was cut would leave its first byte, escaped.
			require.NotContains(t, message, `\xf0`)
			require.NotContains(t, message, `\xc3`)
		}
	}
}

// unreadable returns the key and revision of a corrupt record.
func unreadable(key string, revision int64) *mvccpb.KeyValue {
	return &mvccpb.KeyValue{Key: []byte(key), ModRevision: revision}
}
