package ledger

import (
	"fmt"
	"math"
	"strconv"
	"strings"
)

// Never is the number after which a [Forget] forgets nothing.
const Never = math.MaxInt64

// Forget is an operator's request that a ledger forget events, so that it applies them again.
type Forget struct {
	// ID is random, so that a ledger can carry out each request only once.
	ID string

	// Each of these is the last sequence number to keep, or [Never]. The stream has lost the events after Truncated, and
	// the operator wants those after Reapply applied again. Only the second can be taken back.
	Truncated, Reapply int64
}

// After returns the last sequence number to keep, or [Never] if nothing is requested.
func (f Forget) After() int64 { return min(f.Truncated, f.Reapply) }

// Encode returns the request as text, which is empty if nothing is requested.
func (f Forget) Encode() string {
	if f.After() == Never {
		return ""
	}

	text := "id=" + f.ID
	if f.Truncated != Never {
		text += fmt.Sprint(" truncated=", f.Truncated)
	}

	if f.Reapply != Never {
		text += fmt.Sprint(" reapply=", f.Reapply)
	}

	return text
}

// DecodeForget parses the result of [Forget.Encode]. For any other text it returns false, and a request for nothing.
func DecodeForget(text string) (_ Forget, ok bool) {
	nothing := Forget{Truncated: Never, Reapply: Never}
	if text == "" {
		return nothing, true
	}

	// A number that does not parse is not encoded in the same way again, so the last comparison rejects it.
	f := nothing
	for field := range strings.FieldsSeq(text) {
		switch name, value, _ := strings.Cut(field, "="); name {
		case "id":
			f.ID = value
		case "truncated":
			f.Truncated, _ = strconv.ParseInt(value, 10, 64)
		case "reapply":
			f.Reapply, _ = strconv.ParseInt(value, 10, 64)
		}
	}

	if f.ID == "" || f.After() < -1 || f.Encode() != text {
		return nothing, false
	}

	return f, true
}
