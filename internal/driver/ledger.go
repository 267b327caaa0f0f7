package driver

import (
	"errors"
	"time"

	"github.com/tenure-go/tenure"
)

// Ledger is implemented by the ledgers of package exactlyonce. A consumer or a job calls Attach right after it has
// opened one.
//
// Other ledgers get no drain signal, because one that stopped midway and returned nil would count as done. These use it
// only while they wait for a connection or a takeover, before the program's function is called.
type Ledger interface {
	Attach(owner LedgerOwner)
}

// LedgerOwner is what a [Ledger] knows about the ownership that it was opened for. It is zero if a job has opened the
// ledger only to ask whether its part is done.
type LedgerOwner struct {
	// Draining is closed when the partition should be released. A call that is still waiting to start its work then
	// returns [ErrStopped].
	Draining <-chan struct{}

	// StallLimit is Options.StallLimit. The ledger makes it the deadline of each transaction, and limits everything before
	// that to stall.LedgerLimit. So the owner allows a call the sum of both.
	StallLimit time.Duration

	// Position returns a part's latest checkpoint. It is nil for a consumer.
	Position func() tenure.Position
}

// ErrStopped is the result of a [Ledger]'s call that has not started its work because of a drain. The work is left to
// the next owner, but the call has not failed.
var ErrStopped = errors.New("stopped before the work was done")
