package sdkadapter

import (
	"errors"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure/internal/driver"
)

var errAbandoned = errors.New("the program has closed its client without finishing a batch: see its own log")

// programFailures counts how often in a row a program has given a batch up, during one run. The program keeps its
// errors to itself, so without this, a partition whose event always fails would look like a quiet one.
//
// Only the partition's handler uses it.
type programFailures struct {
	run   *driver.Run
	count int
	upTo  int64 // the last event of the latest such batch
}

// add counts a client that the program has closed unasked, if it had a batch. Call it when the next client is due. If
// the run ends before that, the program was only shutting down.
func (f *programFailures) add(client *PartitionClient) {
	if !client.currentBatch().isOpen {
		return
	}

	_, received := client.position()
	f.count++
	f.upTo = received.SequenceNumber()

	f.run.Report(driver.FailureReport{Failures: f.count, Err: errAbandoned})
	f.run.Log.Warn("program has closed its client without finishing a batch, repeating it",
		zap.String("partition", f.run.ID), zap.Int("failures", f.count))
}

// check ends the series once a client has got past the batch.
func (f *programFailures) check(client *PartitionClient) {
	if f.count > 0 && client.finishedUpTo() >= f.upTo {
		f.forget()
	}
}

func (f *programFailures) forget() {
	if f.count > 0 {
		f.count = 0
		f.run.Report(driver.FailureReport{})
	}
}
