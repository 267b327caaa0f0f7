package consume

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"

	"github.com/tenure-go/tenure"
)

// Target is a position on the command line. Exactly one field is set. Only a stream can resolve Latest and Time.
type Target struct {
	Position tenure.Position
	Latest   bool
	Time     time.Time
}

// swapped matches an offset that is followed by its sequence number, which would be stored as part of the offset.
var swapped = regexp.MustCompile(`^offset:.*[,; ]sequence: *-?\d*$`)

// ParseTarget parses earliest, latest, sequence:N, offset:TEXT, sequence:N,offset:TEXT or an RFC 3339 time. TEXT is the
// rest of the word, unless it ends with a sequence number.
func ParseTarget(text string) (Target, error) {
	kind, value, _ := strings.Cut(text, ":")
	digits, offset, hasOffset := strings.Cut(value, ",offset:")
	number, err := strconv.ParseInt(digits, 10, 64)

	// An empty offset probably comes from an unset variable.
	isNumbered := kind == "sequence" && err == nil && hasOffset == (offset != "")

	// The time is zero after an error. A stream would take that for "latest", so it is invalid even if it was meant.
	at, _ := time.Parse(time.RFC3339, text)

	switch {
	case text == "earliest":
		return Target{Position: tenure.Earliest()}, nil
	case text == "latest":
		return Target{Latest: true}, nil
	case isNumbered:
		return Target{Position: tenure.At(number).WithOffset(offset)}, nil
	case swapped.MatchString(text):
		return Target{}, fmt.Errorf("%q has the sequence number last; write sequence:N,offset:TEXT", text)
	case kind == "offset" && value != "":
		return Target{Position: tenure.AtOffset(value)}, nil
	case !at.IsZero():
		return Target{Time: at}, nil
	}

	return Target{}, notPosition(text)
}

func notPosition(text string) error {
	return fmt.Errorf("%q is not earliest, latest, sequence:N, offset:TEXT, sequence:N,offset:TEXT "+
		"or a time such as 2026-05-01T12:00:00Z", text)
}

// ParsePosition parses an inclusive start position, in the syntax of [ParseTarget]. If it has both a sequence number
// and an offset, the number counts.
func ParsePosition(text string) (azeventhubs.StartPosition, error) {
	to, err := ParseTarget(text)
	at := to.Position

	number, _ := strconv.ParseInt(at.Offset(), 10, 64)
	if at.HasSequenceNumber() {
		number = at.SequenceNumber()
	}

	switch {
	case err != nil:
		return azeventhubs.StartPosition{}, err
	case text == "earliest":
		return azeventhubs.StartPosition{Earliest: new(true)}, nil
	case to.Latest:
		return azeventhubs.StartPosition{Latest: new(true)}, nil
	case at.IsZero():
		return azeventhubs.StartPosition{EnqueuedTime: &to.Time, Inclusive: true}, nil
	case number < 0:
		return azeventhubs.StartPosition{}, fmt.Errorf("%s is before any event: the number must be 0 or more", text)
	case at.HasSequenceNumber():
		return azeventhubs.StartPosition{SequenceNumber: &number, Inclusive: true}, nil
	case strings.Contains(at.Offset(), "'"):
		// The SDK puts an offset between single quotes, in the filter of its link.
		return azeventhubs.StartPosition{}, notPosition(text)
	}

	return azeventhubs.StartPosition{Offset: new(at.Offset()), Inclusive: true}, nil
}
