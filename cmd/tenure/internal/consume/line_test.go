package consume

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/tenure-go/tenure/cmd/tenure/internal/filestream"
)

// The line encoder's output matches the general encoder's.
func TestEncoding_LinesMatchGeneralEncoder(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(rt *rapid.T) {
		text := rapid.OneOf(
			rapid.StringMatching(`[ -~]{0,40}`),
			rapid.StringMatching(`[a-z]{0,20}[\x{7f}\x{9b}\x{202e}][a-z]{0,20}`),
			rapid.StringOf(rapid.RuneFrom([]rune("abcdefgh<>&\"\\\b\f\n\r\t\x00\x1f\x7f\u2027\u2028\u2029\ufffd\U0001f600é"))),
			rapid.Map(rapid.SliceOf(rapid.Byte()), func(b []byte) string { return string(b) }),
		)
		partition := text.Draw(rt, "partition")
		line := filestream.Line{
			Number: rapid.Int64().Draw(rt, "number"), Offset: rapid.Int64().Draw(rt, "offset"),
			Text: []byte(text.Draw(rt, "text")),
		}
		e := &event{Partition: partition, SequenceNumber: line.Number, Offset: strconv.FormatInt(line.Offset, 10)}
		e.setBody(line.Text)
		require.Equal(rt, string(e.line()), string(newLineEncoder(partition).append(nil, &line)))
	})
}
