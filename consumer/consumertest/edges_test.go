package consumertest_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/consumertest"
)

type (
	numberPage    = consumer.Page[int64]
	numberStream  = consumer.Stream[int64]
	numberOptions = consumertest.StreamOptions[int64]
)

// numbersAfter returns a page of a partition that has the events 5 to 9.
func numbersAfter(after int64, generation string) (page numberPage) {
	for n := max(after+1, 5); n <= 9; n++ {
		page.Events = append(page.Events, consumer.Event[int64]{Value: n, Position: tenure.At(n).WithGeneration(generation)})
	}
	return page
}

func pollNumbers(fetch func(after tenure.Position) (numberPage, error)) consumer.Stream[int64] {
	source := consumer.Source{Group: tenure.NewGroup("numbers", "test"), Partitions: balancer.Fixed("0")}
	return consumer.Poll(source, time.Second,
		func(_ context.Context, _ string, after tenure.Position) (numberPage, error) { return fetch(after) })
}

// checkNumbers expects an error that contains want, or none if want is empty.
func checkNumbers(t *testing.T, stream numberStream, options *numberOptions, want string) {
	t.Helper()

	err := consumertest.CheckStream(t.Context(), stream, "0", []int64{5, 6, 7, 8, 9},
		func(n int64) int64 { return n }, options)
	if want == "" {
		require.NoError(t, err)
	} else {
		require.ErrorContains(t, err, want)
	}
}

type withBounds struct {
	numberStream

	bounds func() consumer.Bounds
}

func (s withBounds) Source() consumer.Source {
	source := s.numberStream.Source()
	source.Bounds = func(context.Context, string) (consumer.Bounds, error) { return s.bounds(), nil }
	return source
}

func TestCheckStream_ComparesBoundsWithEvents(t *testing.T) {
	t.Parallel()

	calls := 0
	for name, test := range map[string]struct {
		edit func(b *consumer.Bounds)
		of   string // the generation of the events
		end  int64  // where the reader's last page ends, if not at the last event
		want string
	}{
		"correct":                  {edit: func(*consumer.Bounds) {}},
		"ends with a marker":       {edit: func(b *consumer.Bounds) { b.Latest = tenure.At(10) }, end: 10},
		"Latest is the next event": {edit: func(b *consumer.Bounds) { b.Latest = tenure.At(10) }, want: "not of the next"},
		"Latest is too low":        {edit: func(b *consumer.Bounds) { b.Latest = tenure.At(8) }, want: "would pause"},
		"Earliest is an event":     {edit: func(b *consumer.Bounds) { b.Earliest = tenure.At(5) }, want: "6, want 5"},
		"Earliest is zero":         {edit: func(b *consumer.Bounds) { b.Earliest = tenure.Position{} }, want: "-1 or more"},
		"no generation":            {edit: func(b *consumer.Bounds) { b.Generation = "" }, want: "has no generation"},
		"two generations":          {edit: func(*consumer.Bounds) {}, of: "other", want: `"other", but was opened in "g"`},
		"a generation for each call": {want: "want the same", edit: func(b *consumer.Bounds) {
			calls++
			b.Generation = strconv.Itoa(calls)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()

			var latest consumer.Bounds
			bounds := func() consumer.Bounds {
				latest = consumer.Bounds{Generation: "g", Earliest: tenure.At(4), Latest: tenure.At(9)}
				test.edit(&latest)
				return latest
			}
			stream := pollNumbers(func(after tenure.Position) (numberPage, error) {
				n := after.SequenceNumber()
				switch {
				case n < 4, n > 10, after.Generation() != latest.Generation:
					return numberPage{}, fmt.Errorf("%v is out of bounds", after)
				case n == 9 && test.end > 0:
					return numberPage{End: tenure.At(test.end)}, nil
				}
				return numbersAfter(n, test.of), nil
			})

			synctest.Test(t, func(t *testing.T) { checkNumbers(t, withBounds{stream, bounds}, nil, test.want) })
		})
	}
}

func TestCheckStream_TriesEdgesOfStreamWithoutBounds(t *testing.T) {
	t.Parallel()

	neverRecreated := numberOptions{NeverRecreated: true}

	for name, test := range map[string]struct {
		generation string // of the events
		pastTheEnd error
		options    numberOptions
		want       string
	}{
		"correct":                 {pastTheEnd: &consumer.TruncatedError{Last: 9}, options: neverRecreated},
		"declines both":           {options: numberOptions{NeverRecreated: true, NeverTruncated: true}},
		"may be recreated":        {options: numberOptions{NeverTruncated: true}, want: "has no generation"},
		"states a generation":     {generation: "g", want: "only Source.Bounds"},
		"waits past the end":      {options: neverRecreated, want: "past the end"},
		"only fails past the end": {pastTheEnd: errors.New("out of range"), options: neverRecreated, want: "past the end"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()

			stream := pollNumbers(func(after tenure.Position) (numberPage, error) {
				if after.SequenceNumber() > 9 {
					return numberPage{}, test.pastTheEnd
				}
				return numbersAfter(after.SequenceNumber(), test.generation), nil
			})

			synctest.Test(t, func(t *testing.T) { checkNumbers(t, stream, &test.options, test.want) })
		})
	}
}

type withOffsets struct{ numberStream }

func (s withOffsets) Source() consumer.Source {
	source := s.numberStream.Source()
	source.AcceptsOffsets = true
	return source
}

func TestCheckStream_TriesOffsetsOnlyIfDeclared(t *testing.T) {
	t.Parallel()

	// numbered returns a stream whose offsets are its numbers. parse resolves a position that has only an offset.
	numbered := func(parse func(offset string) (int, error)) numberStream {
		return pollNumbers(func(after tenure.Position) (_ numberPage, err error) {
			n := int(after.SequenceNumber())
			if !after.HasSequenceNumber() && !after.IsZero() {
				n, err = parse(after.Offset())
			}

			page := numbersAfter(int64(n), "")
			for i, e := range page.Events {
				page.Events[i].Position = e.Position.WithOffset(strconv.FormatInt(e.Value, 10))
			}
			return page, err
		})
	}
	ignore := func(string) (int, error) { return -1, nil }
	lenient := func(offset string) (int, error) {
		n, _ := strconv.Atoi(offset)
		return n, nil
	}
	endsAtCursor := pollNumbers(func(tenure.Position) (numberPage, error) {
		return numberPage{Events: numbersAfter(4, "").Events, End: tenure.AtOffset("next")}, nil
	})

	for name, test := range map[string]struct {
		stream numberStream
		want   string
	}{
		"correct":                  {stream: withOffsets{numbered(strconv.Atoi)}},
		"undeclared":               {stream: numbered(ignore)},
		"ignores offsets":          {withOffsets{numbered(ignore)}, "got event 5, want 6"},
		"accepts any offset":       {withOffsets{numbered(lenient)}, "replays the whole partition"},
		"returns one, undeclared":  {endsAtCursor, "without a sequence number"},
		"returns one after events": {withOffsets{endsAtCursor}, "without a sequence number"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()

			options := &numberOptions{NeverRecreated: true, NeverTruncated: true}
			synctest.Test(t, func(t *testing.T) { checkNumbers(t, test.stream, options, test.want) })
		})
	}
}

// table has rows with serial IDs, from 5 on.
type table struct {
	lock      chan struct{} // if not nil, a writer holds it until its commit
	hidesTail bool          // whether readers stop before the first uncommitted row

	mu        sync.Mutex
	committed []bool
}

func (s *table) begin(context.Context) (int64, func() error, error) {
	if s.lock != nil {
		s.lock <- struct{}{}
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	i := len(s.committed)
	s.committed = append(s.committed, false)

	return int64(i + 5), func() error {
		s.mu.Lock()
		defer s.mu.Unlock()

		s.committed[i] = true
		if s.lock != nil {
			<-s.lock
		}
		return nil
	}, nil
}

func (s *table) fetch(after tenure.Position) (page numberPage, _ error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for i, isCommitted := range s.committed {
		if !isCommitted && s.hidesTail {
			break
		}
		if n := int64(i + 5); isCommitted && n > after.SequenceNumber() {
			page.Events = append(page.Events, consumer.Event[int64]{Value: n, Position: tenure.At(n)})
		}
	}
	return page, nil
}

func TestCheckStream_FindsLateCommits(t *testing.T) {
	t.Parallel()

	for name, want := range map[string]string{
		"writers take turns": "",
		"readers wait":       "",
		"serial IDs":         "event 11 was visible before event 10",
		"writes elsewhere":   "got events [] after two concurrent writes",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()

			synctest.Test(t, func(t *testing.T) {
				s := &table{committed: []bool{true, true, true, true, true}}
				options := &numberOptions{Begin: s.begin, NeverRecreated: true, NeverTruncated: true}
				switch name {
				case "writers take turns":
					s.lock = make(chan struct{}, 1)
				case "readers wait":
					s.hidesTail = true
				case "writes elsewhere":
					options.Begin = new(table).begin
				}

				checkNumbers(t, pollNumbers(s.fetch), options, want)
			})
		})
	}
}
