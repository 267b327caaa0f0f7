//go:build integration

package sicknode

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"sync"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// journal records what happens to the processes of one run.
type journal struct {
	limit time.Duration // An operation that takes longer is a failure, unless this is 0.

	mu       sync.Mutex
	isSick   bool
	failures []string
	took     map[string][]float64
	log      bytes.Buffer
}

// setSick marks the beginning and the end of the fault.
func (j *journal) setSick(isSick bool) {
	j.logger("test").Info("fault", zap.Bool("active", isSick))

	j.mu.Lock()
	defer j.mu.Unlock()

	j.isSick = isSick
}

func (j *journal) failf(format string, args ...any) {
	failure := fmt.Sprintf(format, args...)
	j.logger("test").Error(failure)

	j.mu.Lock()
	defer j.mu.Unlock()

	j.failures = append(j.failures, failure)
}

// failUnlessStopped records that work has ended, unless its process was told to stop.
func (j *journal) failUnlessStopped(process context.Context, what string, reason error) {
	if process.Err() == nil {
		j.failf("%s: %v", what, reason)
	}
}

// measure times an operation, if it begins during the fault. Only the first call of done counts.
func (j *journal) measure(operation string) (done func()) {
	j.mu.Lock()
	defer j.mu.Unlock()

	if !j.isSick {
		return func() {}
	}

	began := time.Now()

	return sync.OnceFunc(func() {
		took := time.Since(began).Round(time.Millisecond)
		if j.limit > 0 && took > j.limit {
			j.failf("slow: %s took %v", operation, took)
		}

		j.mu.Lock()
		defer j.mu.Unlock()

		j.took[operation] = append(j.took[operation], float64(took.Milliseconds())/1000)
	})
}

func (j *journal) logger(process string) *zap.Logger {
	encoder := zapcore.NewConsoleEncoder(zap.NewDevelopmentEncoderConfig())
	return zap.New(zapcore.NewCore(encoder, zapcore.AddSync(j), zap.InfoLevel)).Named(process)
}

// Write appends to the log.
func (j *journal) Write(line []byte) (int, error) {
	j.mu.Lock()
	defer j.mu.Unlock()

	return j.log.Write(line)
}

// result returns what has been recorded so far.
func (j *journal) result(c cell) result {
	j.mu.Lock()
	defer j.mu.Unlock()

	return result{cell: c, Failures: slices.Clone(j.failures), Took: maps.Clone(j.took), log: j.log.String()}
}

// result is the outcome of one run, and a line in the file of -results.
type result struct {
	cell

	Failures []string
	Took     map[string][]float64 // in seconds, by operation

	// These are counted only in virtual time.
	Requests int64   // during the fault
	Logins   int64   // the password checks during the fault
	ByNode   []int64 // the requests of the whole run

	log string
}

// report saves the result, and fails the test if the run has failed.
func (r result) report(t *testing.T) {
	t.Helper()

	if *resultsFlag != "" {
		file, err := os.OpenFile(*resultsFlag, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
		require.NoError(t, err)
		require.NoError(t, json.NewEncoder(file).Encode(r))
		require.NoError(t, file.Close())
	}

	for _, failure := range r.Failures {
		t.Error(failure)
	}

	// A failure cannot be replayed, so its log is the only evidence.
	if *logFlag || len(r.Failures) > 0 {
		t.Log("the log of this run:\n" + r.log)
	}
}

// printTimes prints the mean and the maximum of each operation.
func printTimes(out io.Writer, results []result) error {
	type times struct{ healthy, sick []float64 }

	byOperation := map[string]times{}
	for _, r := range results {
		for operation, took := range r.Took {
			all := byOperation[operation]
			if r.Fault == healthy {
				all.healthy = append(all.healthy, took...)
			} else {
				all.sick = append(all.sick, took...)
			}

			byOperation[operation] = all
		}
	}

	// The table buffers these lines, so Flush reports any error.
	table := tabwriter.NewWriter(out, 0, 0, 3, ' ', 0)
	_, _ = fmt.Fprintln(table, "Mean and maximum, in seconds\tHealthy\tOne sick node")
	for _, operation := range slices.Sorted(maps.Keys(byOperation)) {
		all := byOperation[operation]
		_, _ = fmt.Fprintf(table, "%s\t%s\t%s\n", operation, meanAndMaximum(all.healthy), meanAndMaximum(all.sick))
	}

	return table.Flush()
}

func meanAndMaximum(seconds []float64) string {
	if len(seconds) == 0 {
		return "-"
	}

	var sum float64
	for _, each := range seconds {
		sum += each
	}

	return fmt.Sprintf("%.3f, %.3f", sum/float64(len(seconds)), slices.Max(seconds))
}
