package consumer_test

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

const allKeysWait = "all keys wait"

// arrival is an event that can be read from a time on.
type arrival struct {
	at  time.Duration
	key string
}

// timetable is a stream of events that arrive over time. It counts the healthy events that are handled in time.
type timetable struct {
	began    time.Time
	arrivals []arrival
	allowed  time.Duration

	inTime atomic.Int64
}

func (s *timetable) now() time.Duration { return time.Since(s.began) }

func (s *timetable) stream() consumer.Stream[int64] {
	return consumer.Poll(onePartition(), 250*time.Millisecond,
		func(_ context.Context, _ string, after tenure.Position) (p page, _ error) {
			for n := after.SequenceNumber() + 1; n < int64(len(s.arrivals)) && len(p.Events) < 200; n++ {
				if s.arrivals[n].at > s.now() {
					break
				}
				p.Events = append(p.Events, event{Value: n, Position: tenure.At(n), Key: s.arrivals[n].key})
			}
			return p, nil
		})
}

func (s *timetable) handledHealthy(e event) {
	if s.now()-s.arrivals[e.Value].at <= s.allowed {
		s.inTime.Add(1)
	}
}

// 200 webhooks arrive each second for 20 merchants. Every second one is for m0, whose server is down from 10 s on.
func TestFailingKey_Webhooks(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes seconds of CPU time.
	t.Parallel()
	const s = time.Second
	later := tenure.RetryAfter(s, errBroken)

	for name, test := range map[string]struct {
		err             error
		up, deploy, end time.Duration
		stops           bool
	}{
		"RetryAfter":               {err: later, up: 45 * s, end: 60 * s},
		"Transient":                {err: tenure.Transient(errBroken), up: 45 * s, end: 90 * s},
		"deploy while catching up": {err: later, up: 130 * s, deploy: 132 * s, end: 180 * s},
		"down for 4 min":           {err: later, up: 250 * s, end: 320 * s, stops: true},
	} {
		subtest(t, name, func(t *testing.T, w *world) {
			hooks := &timetable{began: time.Now(), allowed: 2 * s}
			for n := range int(test.end/s) * 200 {
				merchant := n % 2 * (1 + n/2%19)
				hooks.arrivals = append(hooks.arrivals, arrival{time.Duration(n) * s / 200, "m" + strconv.Itoa(merchant)})
			}

			var handled atomic.Int64
			send := consumer.Each(func(_ context.Context, e event) error {
				switch {
				case e.Key != "m0":
					hooks.handledHealthy(e)
				case hooks.now() >= 10*s && hooks.now() < test.up:
					return test.err
				default:
					pass(2 * time.Millisecond)
				}
				handled.Add(1)
				return nil
			})

			p := w.start(hooks.stream(), send, options{Concurrency: 20})
			if test.deploy > 0 {
				pass(test.deploy)
				require.NoError(t, p.stop())
				w.start(hooks.stream(), send, options{Concurrency: 20})
			}
			pass(test.end + s - hooks.now())

			late := len(hooks.arrivals)/2 - int(hooks.inTime.Load())
			t.Logf("%d of %d healthy events were late", late, len(hooks.arrivals)/2)
			require.EqualValues(t, len(hooks.arrivals), handled.Load())

			stops := w.logged(allKeysWait)
			if !test.stops {
				require.Zero(t, late)
				require.Empty(t, stops)
				return
			}

			// The others wait from when the list is full until m0 is back, and then have a backlog.
			stoppedAt := stops[0].Time.Sub(hooks.began)
			t.Log("all keys stopped after", stoppedAt)
			require.Greater(t, stoppedAt, 170*s)
			require.Less(t, late, int((test.up-stoppedAt)/s+20)*100)
			require.Equal(t, "m0", stops[0].ContextMap()["event_key"])
			require.Contains(t, stops[0].ContextMap()["reason"], "64 KiB")
		})
	}
}

// Four parcels arrive each second for the post. After 10 s, many arrive together for a carrier that is busy until 35 s.
// Each parcel is a key.
func TestFailingKey_Parcels(t *testing.T) {
	t.Parallel()
	const s = time.Second
	later, transient := tenure.RetryAfter(30*s, errBroken), tenure.Transient(errBroken)

	for name, test := range map[string]struct {
		err                error
		takes              time.Duration
		parcels, readAhead int
		late, stops        bool
	}{
		"RetryAfter":                  {err: later, takes: s / 10, parcels: 200},
		"Transient":                   {err: transient, takes: s / 10, parcels: 200},
		"3,000, with ReadAhead 2,000": {err: later, parcels: 3000, readAhead: 2000},
		"3,000":                       {err: later, parcels: 3000, late: true, stops: true},
		"timeouts occupy all calls":   {err: transient, takes: 5 * s, parcels: 200, late: true},
	} {
		subtest(t, name, func(t *testing.T, w *world) {
			parcels := &timetable{began: time.Now(), allowed: 5 * s}
			for n := range 200 {
				for i := 0; n == 40 && i < test.parcels; i++ {
					parcels.arrivals = append(parcels.arrivals, arrival{10 * s, "express " + strconv.Itoa(i)})
				}
				parcels.arrivals = append(parcels.arrivals, arrival{time.Duration(n) * s / 4, "post " + strconv.Itoa(n)})
			}

			w.start(parcels.stream(), consumer.Each(func(ctx context.Context, e event) error {
				isExpress := strings.HasPrefix(e.Key, "express")
				if isExpress && parcels.now() < 35*s {
					pass(test.takes)
					return test.err
				}

				pass(s / 10)
				if !isExpress {
					parcels.handledHealthy(e)
				}
				return w.record(ctx, []event{e})
			}), options{Concurrency: 16, ReadAhead: test.readAhead})
			w.awaitHandled(len(parcels.arrivals))

			late := 200 - parcels.inTime.Load()
			t.Logf("%d of 200 healthy events were late", late)
			require.Equal(t, test.late, late > 0)
			require.Equal(t, test.stops, len(w.logged(allKeysWait)) > 0)
		})
	}
}

// One key has failed five times, and no other call has shown that the handler works.
func TestFailingKey_DelaysNoKeyOfQuietPartition(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		const delay = 20 * time.Second
		quiet := &timetable{began: time.Now(), arrivals: []arrival{{0, "a"}, {4*delay + 5*time.Second, "b"}}}
		w.start(quiet.stream(), w.each(failsAt(tenure.RetryAfter(delay, errBroken), 0)), options{Concurrency: 4})

		pass(quiet.arrivals[1].at)
		require.Less(t, w.awaitHandled(1), time.Second)
	})
}

func TestFailingKey_LimitIsPublished(t *testing.T) {
	t.Parallel()

	// Event 0 has a rare key that fails. Of the others, the even ones fail.
	twoKeys := func(e *event) { e.Key = []string{"down", "up"}[e.Value%2] }
	rare := func(e *event) {
		if e.Value == 0 {
			e.Key = "rare"
		}
	}

	for limit, test := range map[groups.Limit]struct {
		stream  stream
		options options
		key     string
	}{
		groups.LimitBufferBytes: {backlog(1e6, twoKeys, rare), options{ReadAhead: 10, BufferBytes: 100 << 10}, "down"},
		groups.LimitReadAhead:   {backlog(1e6, keys(1e6)), options{ReadAhead: 10}, "0"},

		// All events are read at once, and a list of all that could be handled would not fit in a record.
		groups.LimitList: {backlog(140_000, twoKeys), options{ReadAhead: 1e6, BufferBytes: 1 << 30}, "down"},
	} {
		subtest(t, string(limit), func(t *testing.T, w *world) {
			test.options.Concurrency = 4
			p := w.start(test.stream, w.each(func(n int64) error {
				if n%2 == 0 {
					return tenure.RetryAfter(time.Hour, errBroken)
				}
				return nil
			}), test.options)
			pass(20 * time.Second)

			failure := w.snapshot(w.operator()).Failures["0"]
			require.Equal(t, limit, failure.Limit)
			require.Equal(t, test.key, failure.Key)
			require.WithinDuration(t, time.Now().Add(time.Hour), failure.RetryAt, time.Minute)

			_, remedy := limit.Explain()
			lines := w.logged(allKeysWait)
			require.Len(t, lines, 1)
			require.Equal(t, test.key, lines[0].ContextMap()["event_key"])
			require.Equal(t, remedy, lines[0].ContextMap()["remedy"])

			// The checkpoint covers all that was handled.
			require.NoError(t, p.stop())
			require.Empty(t, w.logged("handler failed"))
			require.EqualValues(t, len(w.handled()), seqset.Count(w.checkpoint().handledAhead(), -1, 1e6))
		})
	}
}

// Key a waits for an hour. Key b has so many bad events in a row that they look like an outage, and then a good one.
func TestFailingKey_DelayDoesNotBlockSkipsOfAnother(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := backlog(7, func(e *event) { e.Key = []string{"a", "b"}[min(e.Value, 1)] })
		w.start(s, w.each(func(n int64) error {
			switch n {
			case 0:
				return tenure.RetryAfter(time.Hour, errBroken)
			case 6:
				return nil
			}
			return tenure.Permanent(errBroken)
		}), options{Concurrency: 4})

		pass(time.Minute)
		require.Equal(t, []int64{6}, w.handled())
	})
}

// A failing key has filled a partition's share of BufferBytes. Then the member's other partition moves away.
func TestFailingKey_OthersContinueWhenShareGrows(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := backlog(600, keys(2))
		s.ids = []string{"0", "1"}

		var handled atomic.Int64
		h := consumer.Each(func(_ context.Context, e event) error {
			if e.Key == "0" {
				return tenure.RetryAfter(time.Hour, errBroken)
			}
			pass(10 * time.Millisecond)
			handled.Add(1)
			return nil
		})

		o := options{Concurrency: 4, BufferBytes: 560 << 10}
		w.start(s, h, o)
		pass(time.Minute)
		require.Less(t, handled.Load(), int64(600))

		w.start(s, h, o)
		pass(time.Minute)
		require.EqualValues(t, 600, handled.Load())
	})
}

// A call never returns, and its partition is taken away. That partition must not keep its share of BufferBytes.
func TestFailingKey_OthersGetShareOfAbandonedPartition(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := backlog(600, keys(2))
		s.ids = []string{"0", "1"}

		hung := make(chan struct{})
		defer close(hung)

		var handled atomic.Int64
		h := consumer.Each(func(_ context.Context, e event) error {
			switch {
			case e.Partition.ID == "0":
				<-hung
			case e.Key == "0":
				return tenure.RetryAfter(time.Hour, errBroken)
			default:
				handled.Add(1)
			}

			return nil
		})

		// In the other partition, a failing key fills half of the buffer.
		w.start(s, h, options{Concurrency: 4, BufferBytes: 560 << 10})
		pass(time.Minute)
		require.Less(t, handled.Load(), int64(300))

		// An operator pauses the partition that hangs. It is released after the drain timeout.
		require.NoError(t, admin.SetControl(w.ctx, w.operator(), group, groups.Pause, groups.Control{}, "0"))
		pass(time.Minute)
		require.EqualValues(t, 300, handled.Load())
	})
}

// Hung calls keep their partitions' events in memory, until no room is left. The last partition must go on, and read
// ahead again when they return.
func TestFailingKey_OthersContinueWhenHungCallsReturn(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// Event 1000 is the only one of a failing key.
		s := backlog(1100, func(e *event) {
			e.Key = "up"
			if e.Value == 1000 {
				e.Key = "down"
			}
		})
		s.ids = []string{"0", "1", "2", "3", "4", "5", "6"}

		// The last partition has no events yet.
		arrived, arrive := context.WithCancel(t.Context())
		defer arrive()

		open := s.open
		s.open = func(ctx context.Context, id string, after tenure.Position) (reader, error) {
			read, err := open(ctx, id, after)
			return func(ctx context.Context, limit int) (page, error) {
				if id == "6" {
					<-arrived.Done()
				}

				return read(ctx, limit)
			}, err
		}

		hung, release := context.WithCancel(t.Context())
		defer release()

		var before, after atomic.Int64
		h := consumer.Each(func(_ context.Context, e event) error {
			switch {
			case e.Partition.ID != "6":
				<-hung.Done()
			case e.Value < 1000:
				before.Add(1)
			case e.Value == 1000:
				return tenure.RetryAfter(time.Hour, errBroken)
			default:
				after.Add(1)
			}

			return nil
		})

		// An operator pauses the partitions that hang, one by one. Each has filled a larger share than the one before.
		w.start(s, h, options{Concurrency: 4, BufferBytes: 200 << 10})
		for id := range 6 {
			pass(time.Minute)
			require.NoError(t, admin.SetControl(w.ctx, w.operator(), group, groups.Pause, groups.Control{}, strconv.Itoa(id)))
		}

		// The last partition's events arrive. It reads one at a time, up to the one that fails.
		pass(time.Minute)
		arrive()
		pass(time.Minute)
		require.EqualValues(t, 1000, before.Load())
		require.Zero(t, after.Load())

		// The calls return, which frees their memory.
		release()
		pass(time.Minute)
		require.EqualValues(t, 99, after.Load())
	})
}

// The sequence numbers are timestamps in nanoseconds, so each range of the list is long.
func TestFailingKey_LargeBatchesDoNotOverflowList(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		const events, apart = 40_000, int64(time.Second)
		fetch := func(_ context.Context, _ string, after tenure.Position) (p page, _ error) {
			for n := after.SequenceNumber()/apart + 1; n <= events && len(p.Events) < 1000; n++ {
				e := event{Value: n, Position: tenure.At(n * apart), Key: strconv.FormatInt(n%100, 10)}
				if n%4 == 1 {
					e.Key = "failing"
				}

				p.Events = append(p.Events, e)
			}

			return p, nil
		}

		h := consumer.Batch(500, 0, func(ctx context.Context, all []event) error {
			pass(20 * time.Millisecond)
			if slices.ContainsFunc(all, func(e event) bool { return e.Key == "failing" }) {
				return errBroken
			}

			return w.record(ctx, all)
		})

		p := w.start(consumer.Poll(onePartition(), time.Second, fetch), h, options{Concurrency: 16})
		pass(time.Minute)
		require.NoError(t, p.stop())

		// The next owner would repeat nothing.
		require.NotEmpty(t, w.logged(allKeysWait))
		require.Equal(t, slices.Max(w.handled())*apart, seqset.Last(w.checkpoint().handledAhead()))
	})
}

func TestFailingKey_OmittedDelaysAreLogged(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		h := w.each(func(int64) error { return tenure.RetryAfter(time.Hour, errBroken) })
		w.start(backlog(251), h, options{Concurrency: 4})

		pass(20 * time.Second)
		require.NotEmpty(t, w.logged("no room for all failing events"))
	})
}

func TestSlowKey_DelaysNoOtherKey(t *testing.T) {
	t.Parallel()

	queue := func(e *event) {
		if e.Value < 20 {
			e.Key = "slow"
		}
	}

	large := func(e *event) {
		if e.Value == 20 {
			e.Size = 4 << 20
		}
	}

	for name, test := range map[string]struct {
		edits   []func(*event)
		options options
	}{
		"slow calls have most of CheckpointCount": {nil, options{Concurrency: 30, CheckpointCount: 25}},
		"slow calls have most of ReadAhead":       {nil, options{Concurrency: 30, ReadAhead: 11}},
		"a large event has raised the estimate": {
			[]func(*event){queue, large}, options{Concurrency: 8, BufferBytes: 8 << 20},
		},
	} {
		subtest(t, name, func(t *testing.T, w *world) {
			// The calls of the first 20 events do not return during the test.
			slow := make(chan struct{})
			defer close(slow)

			s, arrival := steady(time.Second, test.edits...)
			w.start(s, w.each(func(n int64) error {
				if n < 20 {
					<-slow
				}

				return nil
			}), test.options)

			pass(time.Until(arrival(59)) + time.Second/2)
			require.Len(t, w.handled(), 40)
		})
	}
}
