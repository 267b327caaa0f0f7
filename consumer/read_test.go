package consumer_test

import (
	"context"
	"runtime"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

func TestMemory_IsBoundedByBytes(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		ids  []string
		size int
		most int64
	}{
		"large events":   {[]string{"0"}, 1 << 20, 64},
		"two partitions": {[]string{"0", "1"}, 1 << 20, 64},
		"huge events":    {[]string{"0"}, 1 << 30, 1},
		"small events":   {[]string{"0"}, 0, 2000},
	} {
		subtest(t, name, func(t *testing.T, w *world) {
			var inMemory, most atomic.Int64
			s := backlog(1_000_000, func(e *event) {
				e.Size = test.size
				if n := inMemory.Add(1); n > most.Load() {
					most.Store(n)
				}
			})
			s.ids = test.ids
			w.start(s, consumer.Batch(1000, time.Hour, func(ctx context.Context, events []event) error {
				pass(time.Second)
				inMemory.Add(-int64(len(events)))
				return w.record(ctx, events)
			}), options{})
			pass(3 * time.Second) // The first partition had all the memory until the second one started.
			most.Store(0)
			pass(10 * time.Second)
			require.LessOrEqual(t, most.Load(), test.most)
			require.Greater(t, int64(len(w.handled())), 4*test.most, "a batch does not wait for more than fits")
		})
	}
}

// A slow handler must not cause one read per event from a reader that honors its limit.
func TestRead_RefillsBufferInLargeReads(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var reads atomic.Int64
		w.start(stream{open: func(ctx context.Context, id string, after tenure.Position) (reader, error) {
			read, err := backlog(10_000).open(ctx, id, after)
			return func(ctx context.Context, limit int) (page, error) {
				reads.Add(1)
				return read(ctx, limit)
			}, err
		}}, w.each(takes(time.Millisecond)), options{})
		w.awaitHandled(5000)
		require.Less(t, reads.Load(), int64(50))
	})
}

// pushing is a stream whose readers have requested as many events as they were allowed to, and get them one by one.
type pushing struct {
	stream

	opened, closed atomic.Int64
}

func (s *pushing) Open(ctx context.Context, p *consumer.Partition, at tenure.Position) (consumer.Reader[int64], error) {
	s.opened.Add(1)
	read, err := s.open(ctx, p.ID, at)
	return &pushed{stream: s, read: read}, err
}

type pushed struct {
	stream    *pushing
	read      reader
	requested int
}

func (r *pushed) Read(ctx context.Context, limit int) (page, error) {
	r.requested = max(r.requested, limit) - 1

	p, err := r.read(ctx, 1)
	p.Requested = r.requested
	return p, err
}

func (r *pushed) Close() error {
	pass(100 * time.Millisecond)
	r.stream.closed.Add(1)
	return nil
}

// Small events let the reader request many, but the next ones are large.
func TestRead_ClosesReaderThatRequestedTooMuch(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var large atomic.Int64
		s := &pushing{stream: backlog(100, func(e *event) {
			if e.Value >= 10 {
				e.Size = 1 << 20
				assert.LessOrEqual(t, large.Add(1), int64(9))
			}
		})}
		p := w.start(s, w.each(func(n int64) error {
			if pass(time.Second); n >= 10 {
				large.Add(-1)
			}
			return nil
		}), options{BufferBytes: 8 << 20})
		w.awaitHandled(100)
		require.NoError(t, p.stop())
		require.Equal(t, upTo(100), w.handled())
		require.Greater(t, s.opened.Load(), int64(1))
		require.Equal(t, s.opened.Load(), s.closed.Load(), "Run waits for the readers")
		require.Empty(t, w.logged("failed"))
	})
}

func TestRead_LostReaderRepeatsNothing(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.start(stream{open: func(ctx context.Context, id string, after tenure.Position) (reader, error) {
			read, err := backlog(100).open(ctx, id, after)
			reads := 0
			return func(ctx context.Context, limit int) (page, error) {
				if reads++; reads > 1 {
					return numbered(999), errBroken
				}
				return read(ctx, min(limit, 7))
			}, err
		}}, w.each(takes(time.Second)), options{})
		w.awaitHandled(100)
		require.Equal(t, upTo(100), w.handled())
		require.Empty(t, w.logged("handler failed"))
	})
}

func TestRead_PermanentFailureRestartsPartition(t *testing.T) {
	t.Parallel()
	for name, fail := range map[string]func() error{
		"permanent": func() error { return tenure.Permanent(errBroken) },
		"panic":     func() error { panic(errBroken) },
		"Goexit":    func() error { runtime.Goexit(); return nil },
	} {
		subtest(t, name, func(t *testing.T, w *world) {
			var opens atomic.Int64
			w.start(stream{open: func(context.Context, string, tenure.Position) (reader, error) {
				opens.Add(1)
				announced := false
				return func(context.Context, int) (page, error) {
					if announced {
						return page{}, fail()
					}
					announced = true
					return page{End: tenure.At(5)}, nil
				}, nil
			}}, w.each(nil), options{})
			w.await("the run fails", func() bool { return len(w.logged("handler failed")) > 0 })
			require.EqualValues(t, 1, opens.Load())
		})
	}
}

// The member logs "handler failed" for any failed run, although the handler was never called here.
func TestRead_ErrorReportsStreamFailure(t *testing.T) {
	t.Parallel()
	permanent := tenure.Permanent(errBroken)

	for name, test := range map[string]struct {
		stream stream
		want   string
	}{
		"Open": {
			stream{open: func(context.Context, string, tenure.Position) (reader, error) { return nil, permanent }},
			"reading the stream failed: open a reader: broken",
		},
		"Read":  {failsAfter(0, func() error { return permanent }), "reading the stream failed: broken"},
		"panic": {failsAfter(0, func() error { panic(errBroken) }), "reading the stream failed: panic: broken"},
	} {
		subtest(t, name, func(t *testing.T, w *world) {
			w.start(test.stream, w.each(nil), options{})
			w.await("the run fails", func() bool { return len(w.logged("handler failed")) > 0 })
			require.Contains(t, w.logged("handler failed")[0].ContextMap()["error"], test.want)
		})
	}
}

// failsAfter returns a stream whose readers fail when they get to the end of a backlog.
func failsAfter(events int64, fail func() error, edits ...func(*event)) stream {
	return stream{open: func(ctx context.Context, id string, after tenure.Position) (reader, error) {
		read, err := backlog(events, edits...).open(ctx, id, after)
		return func(ctx context.Context, limit int) (p page, err error) {
			if after.SequenceNumber() == events-1 {
				return page{}, fail()
			}
			if p, err = read(ctx, limit); err == nil {
				after = p.Events[len(p.Events)-1].Position
			}
			return p, err
		}, err
	}}
}

func TestRead_EventsBeforeErrorAreProcessed(t *testing.T) {
	t.Parallel()
	for name, fail := range map[string]func() error{
		"permanent": func() error { return tenure.Permanent(errBroken) },
		"panic":     func() error { panic(errBroken) },
	} {
		for kind, create := range map[string]func(w *world) handler{
			"a batch that waits": func(w *world) handler { return consumer.Batch(100, time.Hour, w.record) },
			"slow calls":         func(w *world) handler { return w.each(takes(time.Second)) },
			"a retry": func(w *world) handler {
				tries := 0
				return w.each(func(int64) error {
					if tries++; tries <= 3 {
						return errBroken
					}
					return nil
				})
			},
		} {
			subtest(t, name+" and "+kind, func(t *testing.T, w *world) {
				w.start(failsAfter(50, fail), create(w), options{})
				took := w.await("the run fails", func() bool { return len(w.logged("handler failed")) > 0 })
				require.Less(t, took, time.Minute)
				require.Equal(t, upTo(50), w.handled())
				require.Contains(t, w.logged("handler failed")[0].ContextMap()["error"], "broken")
				w.await("all events are covered", func() bool { return w.checkpoint().SequenceNumber == 49 })
			})
		}
	}
}

// The other keys need another reader.
func TestRead_FailingKeyDoesNotDelayRestart(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := failsAfter(50, func() error { return tenure.Permanent(errBroken) }, keys(50))
		w.start(s, w.each(func(n int64) error {
			pass(100 * time.Millisecond)
			return failsAt(errBroken, 3)(n)
		}), options{Concurrency: 2})
		w.await("the run fails", func() bool { return len(w.logged("handler failed")) > 0 })
		require.ElementsMatch(t, upTo(50, 3), w.handled())
	})
}

func TestRead_TakeoverFailsPartitionImmediately(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var failures atomic.Int64
		w.start(failsAfter(50, func() error {
			failures.Add(1)
			return consumer.ErrTakenOver
		}), w.each(takes(time.Second)), options{})
		w.await("the run fails", func() bool { return len(w.logged("handler failed")) > 0 })
		require.LessOrEqual(t, len(w.handled()), 1)
		require.EqualValues(t, 1, failures.Load(), "no other reader takes the partition back")
	})
}

func TestRead_HonorsRetryAfter(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var opens atomic.Int64
		w.start(stream{open: func(ctx context.Context, id string, after tenure.Position) (reader, error) {
			if opens.Add(1) <= 10 {
				return nil, tenure.RetryAfter(30*time.Second, errBroken)
			}
			return backlog(1).open(ctx, id, after)
		}}, w.each(nil), options{})
		require.GreaterOrEqual(t, w.awaitHandled(1), 5*time.Minute)
		require.Empty(t, w.logged("handler failed"))
	})
}

func TestRead_HungReaderDoesNotBlockShutdown(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		stuck := make(chan struct{})
		defer close(stuck)
		p := w.start(stream{open: func(context.Context, string, tenure.Position) (reader, error) {
			<-stuck
			return nil, errBroken
		}}, w.each(nil), options{})
		pass(5 * time.Second)
		began := time.Now()
		require.ErrorContains(t, p.stop(), "must return when their context is canceled")
		require.Equal(t, 25*time.Second, time.Since(began))
	})
}

func TestRead_InvalidPagesFailPartition(t *testing.T) {
	t.Parallel()
	inGeneration := tenure.At(99).WithGeneration("a")

	for want, all := range map[string][]page{
		"only Source.Bounds can change it":   {{Events: []event{{Value: 99, Position: inGeneration}}}},
		`states the generation "a"`:          {{Events: numbered(99).Events, End: inGeneration}},
		"each event needs a sequence number": {{Events: []event{{Value: 99}}, End: tenure.AtOffset("a")}},
		"without a sequence number":          {{Events: numbered(99).Events, End: tenure.AtOffset("a")}},
		"one has no position":                {{Events: []event{{Value: 99}}}},
	} {
		subtest(t, want, func(t *testing.T, w *world) {
			w.start(pages(all...), w.each(nil), options{})
			w.await("the run fails", func() bool { return len(w.logged("handler failed")) > 0 })
			require.Contains(t, w.logged("handler failed")[0].ContextMap()["error"], want)
			require.NotContains(t, w.handled(), int64(99))
		})
	}
}

// A stream resolves "latest". The next owner must start at the same event, even if this one crashes in its first call.
func TestStart_IsStoredBeforeFirstCall(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		p := w.start(pages(page{End: tenure.At(41)}, numbered(42)), w.each(func(int64) error {
			assert.Equal(t, stored{SequenceNumber: 41}, w.checkpoint())
			return nil
		}), options{})
		p.link.Delay(50 * time.Millisecond)
		w.awaitHandled(1)
	})
}

func TestStart_AtCheckpointKeepsAheadList(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.rewrite(1, seqset.Range{From: 3, To: 3})
		w.start(pages(page{End: tenure.At(1).WithOffset("100")}, numbered(2, 3, 4)), w.each(nil), options{})

		w.await("all events are covered", func() bool { return w.checkpoint().SequenceNumber == 4 })
		require.Equal(t, []int64{2, 4}, w.handled())
	})
}

func TestRead_GapsAndExpiredEvents(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.rewrite(1, seqset.Range{From: 3, To: 4})
		first := numbered(10, 11, 15)
		first.Expired = 8
		var gaps []int64
		p := w.start(pages(first, numbered(17)), consumer.Each(func(ctx context.Context, e event) error {
			gaps = append(gaps, e.Gap)
			return w.record(ctx, []event{e})
		}), options{})
		w.awaitHandled(4)
		require.Equal(t, []int64{8, 0, 3, 1}, gaps)
		require.InDelta(t, 6, p.counter(t, "tenure_events_missed_total", "expired"), 0, "two were processed before")
		require.Len(t, w.logged("events have expired"), 1)
	})
}

// growing is a stream that starts at the latest event, and whose partitions can change.
type growing struct {
	stream

	current atomic.Pointer[[]string]
	lags    atomic.Int64
}

func (s *growing) Source() consumer.Source {
	return consumer.Source{
		Group:      group,
		Partitions: func(context.Context) ([]string, error) { return *s.current.Load(), nil },
		Start: func(partition string) consumer.Start {
			if partition == "own start" {
				return consumer.StartInOpen
			}
			return consumer.StartAtLatest
		},
		Lag: func(context.Context, string, tenure.Position) (int64, error) {
			s.lags.Add(1)
			return 0, nil
		},
	}
}

func TestStart_AddedPartitionsBeginAtFirstEvent(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		opened := make(chan string, 10)
		s := &growing{stream: stream{open: func(ctx context.Context, id string, after tenure.Position) (reader, error) {
			opened <- id + ": " + after.String()
			return backlog(0).open(ctx, id, after)
		}}}
		s.current.Store(&[]string{"0"})

		// A wrapper that embeds the stream, as one for tracing does, hides nothing of that.
		w.start(struct{ consumer.Stream[int64] }{s}, w.each(nil), options{})
		require.Equal(t, "0: no position", <-opened)

		s.current.Store(&[]string{"0", "1", "own start"})
		require.Equal(t, []string{"1: sequence number -1", "own start: no position"},
			slices.Sorted(slices.Values([]string{<-opened, <-opened})))
		require.Positive(t, s.lags.Load(), "the stream's Lag is used")
	})
}

// A group whose partitions have all left has an empty list, but is not new.
func TestStart_PartitionsAfterEmptyListBeginAtFirstEvent(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		opened := make(chan string, 10)
		s := &growing{stream: stream{open: func(ctx context.Context, id string, after tenure.Position) (reader, error) {
			opened <- id + ": " + after.String()
			return backlog(0).open(ctx, id, after)
		}}}
		s.current.Store(&[]string{"0"})
		w.start(s, w.each(nil), options{})
		require.Equal(t, "0: no position", <-opened)

		s.current.Store(&[]string{})
		pass(3 * time.Minute)
		require.Empty(t, w.snapshot(w.operator()).Controls.Partitions)

		s.current.Store(&[]string{"1"})
		require.Equal(t, "1: sequence number -1", <-opened)
	})
}
