package inspect

import (
	"strconv"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/shell"
)

// FormatPosition returns a position as one word for a shell, in the syntax of --to, or "-" if it is zero. It omits
// the generation.
func FormatPosition(at tenure.Position) string {
	at = at.WithGeneration("")
	word := "sequence:" + strconv.FormatInt(at.SequenceNumber(), 10)

	switch {
	case at.IsZero():
		return "-"
	case at == tenure.Earliest(), at == record.BeforeFirst():
		return "earliest"
	case !at.HasSequenceNumber():
		word = "offset:" + at.Offset()
	case at.Offset() != "":
		word += ",offset:" + at.Offset()
	}

	return shell.Quote(word)
}
