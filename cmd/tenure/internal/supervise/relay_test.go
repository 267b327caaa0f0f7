package supervise

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/redact"
)

// relayOf returns a relay that has read these lines and the end of descriptor 3.
func relayOf(lines ...string) *relay {
	r := newRelay(zap.NewNop(), redact.NewEnvironment(nil))
	r.readLines(strings.NewReader(strings.Join(lines, "")))
	return r
}

// responsesUpTo waits for the response to this line and returns all responses up to it that were not returned before.
func (r *relay) responsesUpTo(line int) string {
	var all []byte
	for r.firstLine <= line {
		all = append(all, r.nextResponses()...)
	}
	return string(all)
}

// nonsense is the reason for rejecting the line "nonsense".
const nonsense = `not valid JSON: "nonsense"; write an object such as {"sequence_number":7,"offset":"1234"}`

func TestRelay_CoalescesQueuedCheckpoints(t *testing.T) {
	pipe, lines := io.Pipe()
	r, p := newRelay(zap.NewNop(), redact.NewEnvironment(nil)), newFakePartition("0")
	writing, result := make(chan struct{}), make(chan error)
	p.onCheckpoint = func(position) error {
		writing <- struct{}{}
		return <-result
	}
	saved := make(chan struct{})
	go r.readLines(pipe)
	go func() {
		defer close(saved)
		r.saveCheckpoints(p.Checkpoint)
	}()
	// write writes lines and waits until this number of lines has no response.
	write := func(text string, unanswered int) {
		t.Helper()
		_, err := io.WriteString(lines, text)
		require.NoError(t, err)
		r.mu.Lock()
		defer r.mu.Unlock()
		for count(r.batches) < unanswered {
			r.changed.Wait()
		}
	}

	write(`{"offset":"1"}`+"\n", 1)
	<-writing
	write(`{"offset":"2"}`+"\nnonsense\n"+`{"offset":"3"}`+"\n"+`{"sequence_number":4}`+"\n", 5)
	result <- nil
	<-writing
	require.Equal(t, "durable 1\n", r.responsesUpTo(1))
	write("nonsense\n", 5)
	result <- fmt.Errorf("no response\nwithin a second: %w", tenure.ErrOutcomeUnknown)
	require.Equal(t, "unknown 2 no response; within a second: outcome unknown\n"+
		"invalid 3 "+nonsense+"\n"+
		"unknown 4 no response; within a second: outcome unknown\n"+
		"unknown 5 no response; within a second: outcome unknown\n"+
		"invalid 6 "+nonsense+"\n", r.responsesUpTo(6))
	require.Equal(t, []string{"@1"}, p.checkpoints())

	write(`{"offset":"5"}`+"\n", 1)
	<-writing
	write(`{"offset":"6"}`+"\n"+`{"offset":"7"}`+"\n"+`{"offset":"no end`, 3)
	require.NoError(t, lines.Close())
	r.awaitEnd()
	result <- nil
	<-saved
	require.Equal(t, []lineBatch{{durable, "", 1}, {queued, "", 2}}, r.batches)
	require.Equal(t, "@7", position{*r.newest}.String(), "it can be stored with the release")
	require.Equal(t, []string{"@1", "@5"}, p.checkpoints())
}

func count(batches []lineBatch) (lines int) {
	for _, r := range batches {
		lines += r.lines
	}
	return lines
}

// awaitEnd waits until all lines have been read.
func (r *relay) awaitEnd() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for r.state != relayEnded {
		r.changed.Wait()
	}
}

func TestRelay_MapsErrorsToOutcomes(t *testing.T) {
	for _, test := range []struct {
		err  error
		want outcome
	}{
		{nil, durable},
		{tenure.ErrOwnershipLost, rejected},
		{tenure.ErrCheckpointConflict, rejected},
		{context.Canceled, rejected},
		{context.DeadlineExceeded, rejected},
		{errors.Join(context.Canceled, tenure.ErrOutcomeUnknown), unknown},
		{&tenure.ArgumentError{Field: "x"}, invalid},
		{io.ErrUnexpectedEOF, unknown},
	} {
		got, reason := outcomeOf(fmt.Errorf("in\ntwo lines: %w", test.err))
		if test.err == nil {
			got, reason = outcomeOf(nil)
		}
		require.Equal(t, test.want, got, "%v", test.err)
		require.Equal(t, test.err == nil, reason == "")
		require.NotContains(t, reason, "\n")
	}
}

func TestRelay_BoundsUnreadResponses(t *testing.T) {
	r := newRelay(zap.NewNop(), redact.NewEnvironment(nil))
	for range 100_000 {
		r.addLine(report{at: tenure.At(1)}, nil)
		r.setOutcome(queued, durable, "")
	}
	require.Equal(t, []lineBatch{{durable, "", 100_000}}, r.batches)
	for i := range 2 * maxBatches {
		r.addLine(report{}, fmt.Errorf("odd %d", i%2))
	}
	require.Len(t, r.batches, maxBatches)
	first := 100_000 + maxBatches + 1
	require.True(t, strings.HasPrefix(string(r.nextResponses()), fmt.Sprintf("invalid %d odd 0\n", first)))
}

func TestRelay_ResponseWriterExits(t *testing.T) {
	exited := make(chan struct{})
	close(exited)
	for _, end := range []func(*relay, *os.File){
		func(_ *relay, reader *os.File) { _ = reader.Close() },
		func(r *relay, _ *os.File) { r.advance(relayEnded) },
	} {
		reader, writer, err := os.Pipe()
		require.NoError(t, err)
		r := newRelay(zap.NewNop(), redact.NewEnvironment(nil))
		r.batches = []lineBatch{{durable, "", 100_000}} // more than the pipe holds
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			r.writeResponses(writer, exited)
		}()
		first := make([]byte, len("durable 1\n"))
		_, err = io.ReadFull(reader, first)
		require.NoError(t, err)
		require.Equal(t, "durable 1\n", string(first))
		end(r, reader)
		_ = writer.SetWriteDeadline(time.Now())
		<-ended
		_ = reader.Close()
		_ = writer.Close() // writeResponses has closed it.
	}
}

func TestRelay_SplitsAndLimitsLines(t *testing.T) {
	long := `{"offset":"` + strings.Repeat("x", maxLine) + `"}` + "\n"
	fits := `{"offset":"` + strings.Repeat("x", maxLine-len(`{"offset":""}`)-1) + `"}` + "\n"
	r := relayOf(`{"offset":"1"}`+"\r\n", long, fits, "\n", `{"offset":"2"}`)
	require.Equal(t, []lineBatch{
		{queued, "", 1}, {invalid, "the line is too long: it has more than 32768 bytes", 1}, {queued, "", 1},
		{invalid, strings.Replace(nonsense, "nonsense", "", 1), 1},
	}, r.batches)
	require.Len(t, r.newest.Offset(), maxLine-len(`{"offset":""}`)-1, "the last line has no newline")
	require.Nil(t, relayOf(strings.TrimSuffix(long, "\n")).newest)
	require.Nil(t, relayOf().newest)
}

// The relay reads no more lines while it has maxBatches batches without a response.
func TestRelay_BlocksWhenFull(t *testing.T) {
	var lines bytes.Buffer
	for i := range 2 * maxBatches {
		fmt.Fprintf(&lines, "{\"sequence_number\":%d}\nnonsense\n", i)
	}
	r := newRelay(zap.NewNop(), redact.NewEnvironment(nil))
	go r.readLines(&lines)
	r.mu.Lock()
	for len(r.batches) < maxBatches {
		r.changed.Wait()
	}
	r.mu.Unlock()
	p := newFakePartition("0")
	r.saveCheckpoints(p.Checkpoint)
	last := p.checkpoints()
	if rest := r.newest; rest != nil {
		last = []string{position{*rest}.String()}
	}
	require.LessOrEqual(t, len(r.batches), maxBatches)
	require.Equal(t, fmt.Sprintf("#%d", 2*maxBatches-1), last[len(last)-1])
}
