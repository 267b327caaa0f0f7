package sdkadapter

import (
	"errors"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure/internal/driver"
)

const (
	// recoveryTime is the least time that a client must stay open, to show without a checkpoint that its program works.
	recoveryTime = time.Minute

	// idleTime is the least time after which a program closes a client for lack of events. An earlier close is a failure
	// that has canceled its call.
	idleTime = time.Second
)

var errAbandoned = errors.New("the program has closed its client without a checkpoint: see its own log")

// runFailures publishes why a partition makes no progress during one run: its link fails, or its program does.
//
// The program keeps its errors to itself. All that shows is that it closes one client after the other, and that the
// checkpoint stays. Without counting those, a partition whose event always fails would look like a quiet one. Its calls
// of ReceiveEvents prove nothing, because it may receive ahead of its work.
type runFailures struct {
	run    *driver.Run
	lasted time.Duration // how long the previous client was open; only the handler accesses it

	mu        sync.Mutex
	link      driver.FailureReport // zero while links work
	abandoned int                  // clients in a row
}

// addClosed takes note of a client that the program has closed unasked. Call it when the next one is due. If the run
// ends before, the program was only shutting down.
func (f *runFailures) addClosed(client *PartitionClient) {
	wasIdle := client.hasWaitedInVain() && f.lasted >= idleTime
	if wasIdle || f.hasCheckpointed(client) {
		f.forgetAbandoned()
		return
	}

	f.mu.Lock()
	defer f.mu.Unlock()

	f.abandoned++
	f.publish()
	f.run.Log.Warn("program has closed its client without a checkpoint, repeating its events",
		zap.String("partition", f.run.ID), zap.Int("failures", f.abandoned))
}

// timeClient ends the program's series of failures if a client stays open for clearly longer than the previous one.
// Call the result when that client is closed.
func (f *runFailures) timeClient() (stop func()) {
	began := time.Now()
	recovery := time.AfterFunc(max(recoveryTime, 2*f.lasted), f.forgetAbandoned)

	return func() {
		recovery.Stop()
		f.lasted = time.Since(began)
	}
}

// checkProgress ends the program's series of failures at a client's first checkpoint.
func (f *runFailures) checkProgress(client *PartitionClient) {
	if f.hasCheckpointed(client) {
		f.forgetAbandoned()
	}
}

func (f *runFailures) hasCheckpointed(client *PartitionClient) bool {
	return f.run.Stored().Position != client.after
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
