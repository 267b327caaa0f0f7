package inspect

import (
	"strconv"
	"strings"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/internal/record"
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

	if screen.Printable(word) == word {
		return advice.Quoted(word)
	}

	// Screens replace control characters. Between $' and ', a shell turns Go's escapes back into them.
	quoted := strconv.Quote(word)
	return "$'" + strings.ReplaceAll(quoted[1:len(quoted)-1], "'", `\'`) + "'"
}
