package sdkadapter

import (
	"errors"
	"sync"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure/internal/driver"
)

var errAbandoned = errors.New("the program has closed its client without a checkpoint for its events: see its own log")

// runFailures publishes why a partition makes no progress during one run: its link fails, or its program does.
//
// The program keeps its errors to itself. All that shows is that it closes one client after the other, and that the
// checkpoint stays. Without counting those, a partition whose event always fails would look like a quiet one.
type runFailures struct {
	run *driver.Run

	mu        sync.Mutex
	link      driver.FailureReport // zero while links work
	abandoned int                  // clients in a row
	upTo      int64                // a client that finishes this event has got further than the latest of them
}

// addAbandoned counts a client that the program has closed unasked, if the next one repeats all its events. Call it
// when that one is due. If the run ends before, the program was only shutting down.
func (f *runFailures) addAbandoned(client *PartitionClient) {
	_, received := client.position()
	if received.IsZero() || f.run.Stored().Position != client.after {
		return
	}

	f.mu.Lock()
	defer f.mu.Unlock()

	f.abandoned++
	f.upTo = received.SequenceNumber()

	// The program has asked for more events, so it receives ahead of the work that has failed.
	if !client.currentBatch().isOpen {
		f.upTo++
	}

	f.publish()
	f.run.Log.Warn("program has closed its client without a checkpoint, repeating its events",
		zap.String("partition", f.run.ID), zap.Int("failures", f.abandoned))
}

// checkProgress ends the program's series of failures once a client has got further than the earlier ones.
func (f *runFailures) checkProgress(client *PartitionClient) {
	f.mu.Lock()
	isPast := client.finishedUpTo() >= f.upTo
	f.mu.Unlock()

	if isPast || f.run.Stored().Position != client.after {
		f.forgetAbandoned()
	}
}

func (f *runFailures) forgetAbandoned() {
	f.mu.Lock()
	defer f.mu.Unlock()

	if f.abandoned > 0 {
		f.abandoned = 0
		f.publish()
	}
}

// setLink takes note of a link's failures, or with a zero report, of their end.
func (f *runFailures) setLink(report driver.FailureReport) {
	f.mu.Lock()
	defer f.mu.Unlock()

	f.link = report
	f.publish()
}

// publish prefers the link's failure, because the program cannot recover without events. The caller holds f.mu.
func (f *runFailures) publish() {
	if f.link.Failures == 0 && f.abandoned > 0 {
		f.run.Report(driver.FailureReport{Failures: f.abandoned, Err: errAbandoned})
		return
	}

	f.run.Report(f.link)
}
