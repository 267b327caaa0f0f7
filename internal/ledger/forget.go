package ledger

import (
	"crypto/rand"
	"fmt"
)

// Forget is an operator's request that a ledger forget events, so that it applies them again. It takes the place of a
// [Summary] in a checkpoint.
type Forget struct {
	After int64  // the last sequence number to keep
	ID    string // random, so that a ledger can carry out each request only once

	// Truncated means that the stream has lost the later events. Otherwise the operator wants them applied again.
	Truncated bool
}

const forgetFormat = "forget=%d id=%s truncated=%t"

// NewForget returns a request to forget the events after a sequence number.
func NewForget(after int64) Forget { return Forget{After: after, ID: rand.Text()} }

// Encode returns the request as text.
func (f Forget) Encode() string { return fmt.Sprintf(forgetFormat, f.After, f.ID, f.Truncated) }

// DecodeForget parses a request. It returns false for any other text, such as a summary.
func DecodeForget(text string) (f Forget, ok bool) {
	if _, err := fmt.Sscanf(text, forgetFormat, &f.After, &f.ID, &f.Truncated); err != nil || f.After < -1 {
		return Forget{}, false
	}

	return f, true
}
