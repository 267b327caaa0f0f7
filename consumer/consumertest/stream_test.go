package consumertest_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/consumertest"
)

type linePage = consumer.Page[[]byte]

var tenLines = []string{"a", "b", "c", "d", "e", "f", "g", "h", "i", "j"}

// lineStream is a correct stream of tenLines, unless one of its functions is set.
type lineStream struct {
	start  func(after tenure.Position) int64 // returns the index of the first line
	edit   func(p *linePage)
	atEnd  func(ctx context.Context) error
	ids    []string
	lag    int64 // too much
	latest bool
	close  error

	announces bool
}

func (s lineStream) Source() consumer.Source {
	source := consumer.Source{
		Group:      tenure.NewGroup("lines", "test"),
		Partitions: func(context.Context) ([]string, error) { return append(s.ids, "0"), nil },
		Lag: func(_ context.Context, _ string, after tenure.Position) (int64, error) {
			return int64(len(tenLines)) - 1 - after.SequenceNumber() + s.lag, nil
		},
	}

	if s.latest {
		source.Start = func(string) consumer.Start { return consumer.StartAtLatest }
	}
	return source
}

func (s lineStream) Open(
	_ context.Context, _ *consumer.Partition, at tenure.Position,
) (consumer.Reader[[]byte], error) {
	if s.start != nil {
		return &lineReader{s, s.start(at)}, nil
	}
	return &lineReader{s, at.SequenceNumber() + 1}, nil
}

type lineReader struct {
	lineStream

	next int64
}

func (r *lineReader) Close() error { return r.close }

func (r *lineReader) Read(ctx context.Context, limit int) (p linePage, _ error) {
	if r.announces {
		r.announces = false
		return linePage{End: tenure.At(r.next - 1)}, nil
	}
	for ; r.next < int64(len(tenLines)) && len(p.Events) < limit; r.next++ {
		at := tenure.At(r.next).WithOffset(strconv.FormatInt(2*r.next, 10))
		p.Events = append(p.Events, consumer.Event[[]byte]{Value: []byte(tenLines[r.next]), Position: at})
	}
	switch {
	case len(p.Events) == 0 && r.atEnd != nil:
		return p, r.atEnd(ctx)
	case len(p.Events) == 0:
		<-ctx.Done()
		return p, ctx.Err()
	case r.edit != nil:
		r.edit(&p)
	}
	return p, nil
}

func startsAtLatest(after tenure.Position) int64 {
	if after.IsZero() {
		return int64(len(tenLines))
	}
	return after.SequenceNumber() + 1
}

// pollLines returns a stream with pages of three lines. Each ends the given number of lines after its start.
func pollLines(advance int64) consumer.Stream[[]byte] {
	source := consumer.Source{Group: tenure.NewGroup("lines", "test"), Partitions: balancer.Fixed("0")}
	return consumer.Poll(source, 10*time.Millisecond,
		func(_ context.Context, _ string, after tenure.Position) (p linePage, _ error) {
			last := int64(len(tenLines) - 1)
			for n := after.SequenceNumber() + 1; n <= last && len(p.Events) < 3; n++ {
				p.Events = append(p.Events, consumer.Event[[]byte]{Value: []byte(tenLines[n]), Position: tenure.At(n)})
			}

			p.End = tenure.At(min(after.SequenceNumber()+advance, last))
			return p, nil
		})
}

func checkLines(ctx context.Context, s consumer.Stream[[]byte]) error {
	return consumertest.CheckStream(ctx, s, "0", tenLines, func(line []byte) string { return string(line) },
		&consumertest.StreamOptions[string]{NeverRecreated: true, NeverTruncated: true})
}

func TestCheckStream_AcceptsCorrectStreams(t *testing.T) {
	t.Parallel()
	for name, s := range map[string]consumer.Stream[[]byte]{
		"Poll":          pollLines(3),
		"numbers":       lineStream{},
		"announces":     lineStream{announces: true},
		"at the latest": lineStream{latest: true, start: startsAtLatest, announces: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) { require.NoError(t, checkLines(t.Context(), s)) })
		})
	}
}

// Sockets and go-amqp (1.7.0) keep time themselves, so they may report a deadline before the context does.
func TestCheckStream_AcceptsReaderThatNoticesDeadlineFirst(t *testing.T) {
	t.Parallel()

	awaitSocket := func(ctx context.Context) error {
		var expired <-chan time.Time
		if deadline, ok := ctx.Deadline(); ok {
			expired = time.After(time.Until(deadline) - time.Nanosecond)
		}

		select {
		case <-expired:
			return os.ErrDeadlineExceeded
		case <-ctx.Done():
			return ctx.Err()
		}
	}

	synctest.Test(t, func(t *testing.T) {
		require.NoError(t, checkLines(t.Context(), lineStream{atEnd: awaitSocket}))
	})
}

func TestCheckStream_RejectsIncorrectStreams(t *testing.T) {
	t.Parallel()
	var shared [1]byte
	reads := 0
	for name, test := range map[string]struct {
		stream consumer.Stream[[]byte]
		want   string
	}{
		"starts at the position, not after it": {
			lineStream{start: func(at tenure.Position) int64 { return max(at.SequenceNumber(), 0) }},
			"its numbers must increase",
		},
		"loses an event when it resumes": {lineStream{start: func(at tenure.Position) int64 {
			return at.SequenceNumber() + 1 + int64(min(len(at.Offset()), 1))
		}}, "got event c, want b"},
		"needs the offset": {lineStream{start: func(at tenure.Position) int64 {
			if offset, err := strconv.ParseInt(at.Offset(), 10, 64); err == nil {
				return offset/2 + 1
			}
			return 0
		}}, "reading after sequence number 0 with"},
		"has no positions": {lineStream{edit: func(p *linePage) {
			p.Events[len(p.Events)-1].Position = tenure.Position{}
		}}, "one has no position"},
		"has positions only for pages": {lineStream{edit: func(p *linePage) {
			p.Events[0].Position = tenure.Position{}
		}}, "examples/polling"},
		"reuses its buffer": {lineStream{edit: func(p *linePage) {
			p.Events[0].Value = append(shared[:0], p.Events[0].Value...)
		}}, "must not reuse memory"},
		"has random keys": {lineStream{edit: func(p *linePage) {
			reads++
			p.Events[0].Key = strconv.Itoa(reads)
		}}, "want the same each time"},
		"does not wait": {lineStream{atEnd: func(context.Context) error { return nil }}, "must wait for events"},
		"fails at the end": {
			lineStream{atEnd: func(context.Context) error { return errors.New("EOF") }}, "read: EOF",
		},
		"ignores its context": {lineStream{atEnd: func(context.Context) error {
			<-time.After(time.Minute)
			return nil
		}}, "does not return when its context is canceled"},
		"hides that it starts at the latest event": {lineStream{start: startsAtLatest}, "Source.Start"},
		"does not say which event is the latest":   {lineStream{start: startsAtLatest, latest: true}, "empty first page"},
		"has a lag at the end":                     {lineStream{lag: 1}, "is 1, want 0"},
		"lists a partition twice":                  {lineStream{ids: []string{"0"}}, "none twice"},
		"cannot close":                             {lineStream{close: errors.New("broken")}, "close: broken"},
		"ends a page where it began":               {pollLines(0), "sequence number -1 after 2"},
		"ends a page too late":                     {pollLines(4), "got event e, want d"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				require.ErrorContains(t, checkLines(t.Context(), test.stream), test.want)
				<-time.After(time.Minute) // A reader that was abandoned returns.
			})
		})
	}
}

// This stream returns the lines from a position on, where it should return those after it.
func ExampleCheckStream() {
	lines := []string{"a", "b", "c", "d"}
	source := consumer.Source{Group: tenure.NewGroup("lines", "test"), Partitions: balancer.Fixed("0")}
	stream := consumer.Poll(source, time.Second,
		func(_ context.Context, _ string, after tenure.Position) (page consumer.Page[string], _ error) {
			first := max(after.SequenceNumber(), 0)
			for i, line := range lines[first:min(first+2, 4)] {
				number := after.SequenceNumber() + 1 + int64(i)
				page.Events = append(page.Events, consumer.Event[string]{Value: line, Position: tenure.At(number)})
			}
			return page, nil
		})
	identify := func(line string) string { return line }
	fmt.Println(consumertest.CheckStream(context.Background(), stream, "0", lines, identify, nil))
	// Output: reading after sequence number -1 with a limit of 1000: got event b, want c
}
