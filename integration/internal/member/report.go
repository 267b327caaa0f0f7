package member

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"github.com/tenure-go/tenure/balancer"
)

// Kind is the type of a report.
type Kind string

// The kinds of reports. Joined and the following ones correspond to the events of package balancer.
const (
	Handled        Kind = "handled"  // an event was handled
	LateCheckpoint Kind = "late"     // a handler tried a checkpoint after its context had ended
	Started        Kind = "started"  // a handler started
	Returned       Kind = "returned" // a handler returned
	Finished       Kind = "finished" // a handler has drained, or a caller has released all partitions

	Checkpointed Kind = "checkpointed" // a handler called Checkpoint, which returned
	ReadBack     Kind = "read back"    // a handler read a checkpoint back
	Resources    Kind = "vitals"       // memory and goroutines of the process
	CallStarted  Kind = "calling"      // a caller starts a call
	CallEnded    Kind = "called"       // the call returned
	Transacted   Kind = "asked"        // a member's transaction got a response or failed

	Joined   = Kind(balancer.EventJoined)
	Assigned = Kind(balancer.EventAssigned)
	Claimed  = Kind(balancer.EventClaimed)
	Draining = Kind(balancer.EventDraining)
	Released = Kind(balancer.EventReleased)
	Lost     = Kind(balancer.EventLost)
	Rejected = Kind(balancer.EventCheckpointRejected)
	Failed   = Kind(balancer.EventFailed)
)

// Report describes an event in a member's process. Times are on the clock of [Now].
type Report struct {
	Kind      Kind          `json:"kind"`
	At        time.Duration `json:"at"`
	Partition string        `json:"partition,omitempty"`

	// Fence is the revision of the claim under which it happened.
	Fence int64 `json:"fence,omitempty"`

	// Sequence is the number of the event or the checkpoint.
	Sequence int64 `json:"sequence,omitempty"`

	// Began is when a call or an event began. For an event, that is just before the handler checked its context. At is
	// when it ended. Trusted is when trust in the lease ended, as known at the end of the event.
	Began   time.Duration `json:"began,omitempty"`
	Trusted time.Duration `json:"trusted,omitempty"`

	// Found is the sequence number that ReadBack found.
	Found int64 `json:"found,omitempty"`

	// Restart is when a handler that has failed starts again.
	Restart time.Duration `json:"restart,omitempty"`

	Goroutines int    `json:"goroutines,omitempty"`
	Heap       uint64 `json:"heap,omitempty"` // bytes in use after a garbage collection

	Call        *Call        `json:"call,omitempty"`
	Transaction *Transaction `json:"transaction,omitempty"`

	// Outcome is an error, or one of the Outcome constants. It is "" if there was no error.
	Outcome string `json:"outcome,omitempty"`
}

// reportsFD is the pipe for reports, which [Start] passes after the standard streams.
const reportsFD = 3

// reporter writes each report with a single write. If quiet, it buffers them first.
type reporter struct {
	to io.Writer

	quiet    bool
	mu       sync.Mutex
	buffered []Report
	timer    *time.Timer
}

func newReporter(quiet bool) *reporter {
	return &reporter{to: os.NewFile(reportsFD, "reports"), quiet: quiet}
}

// quietDelay is how long a quiet reporter waits after the latest report before it writes.
const quietDelay = 500 * time.Millisecond

func (r *reporter) report(report Report) {
	if !r.quiet {
		r.write(report)
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.buffered = append(r.buffered, report)
	if r.timer == nil {
		r.timer = time.AfterFunc(quietDelay, r.flush)
	} else {
		r.timer.Reset(quietDelay)
	}
}

// flush writes the buffered reports.
func (r *reporter) flush() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, report := range r.buffered {
		r.write(report)
	}
	r.buffered = nil
}

// write writes a report. It panics if that fails, because the test cannot check the process any more.
func (r *reporter) write(report Report) {
	line, err := json.Marshal(report)
	if err == nil {
		_, err = r.to.Write(append(line, '\n'))
	}
	if err != nil {
		panic(fmt.Sprintf("write a report: %v", err))
	}
}

// onEvent reports the events of package balancer.
func (a *actor) onEvent(e balancer.Event) {
	if a.config.Quiet {
		return
	}
	report := Report{Kind: Kind(e.Kind), Partition: e.Partition, Fence: e.FencingToken}
	if e.Err != nil {
		report.Outcome = e.Err.Error()
	}
	if e.RetryIn > 0 {
		report.Restart = a.Now() + e.RetryIn
	}
	a.report(report)
}
