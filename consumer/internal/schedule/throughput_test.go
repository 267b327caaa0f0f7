package schedule

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
)

// backlog handles an endless backlog in virtual time. Checkpoints cost nothing.
type backlog struct {
	concurrency, batch int
	memory             int // unhandled events
	until              time.Duration

	key   func(i int64) string
	takes func(key string) (took time.Duration, fails bool)
}

type outcome struct {
	handled int64 // events
	list    []int // bytes of the list in each checkpoint, once for each 1,000 events
}

func (b backlog) run() (result outcome) {
	type running struct {
		*Call[string]

		ends  time.Time
		fails bool
	}
	s := New[string](Config{Concurrency: b.concurrency, RetryDelay: time.Second})
	s.Resume(earliest, nil, nil)
	var calls []running // by the time of their end
	now, at, saved := time.Unix(0, 0), int64(0), int64(0)
	for end := now.Add(b.until); now.Before(end); {
		for s.count < b.memory {
			key := b.key(at)
			s.Receive(key, Header{Position: tenure.At(at), Key: key, Size: 1500}, now)
			at++
		}
		for c := s.Next(now, b.batch, 0); c != nil; c = s.Next(now, b.batch, 0) {
			r := running{Call: c, ends: now}
			for _, key := range c.Events {
				took, fails := b.takes(key)
				r.ends, r.fails = r.ends.Add(took), r.fails || fails
			}
			i, _ := slices.BinarySearchFunc(calls, r.ends, func(r running, t time.Time) int { return r.ends.Compare(t) })
			calls = slices.Insert(calls, i, r)
		}
		if len(calls) == 0 {
			if now = s.Due(now); now.IsZero() {
				return result
			}
			continue
		}
		r := calls[0]
		calls = slices.Delete(calls, 0, 1)
		now = r.ends
		if r.fails {
			s.CountFailure(r.Call, errBroken, now)
			s.End(r.Call)
			continue
		}
		result.handled += int64(len(r.Events))
		s.Succeeded(r.Call)
		if result.handled >= saved+1000 {
			saved = result.handled
			_, list := s.Checkpoint()
			result.list = append(result.list, len(list))
		}
	}
	return result
}

// 50 keys fail, each after a timeout of 30 s. The others keep a third of their rate at least.
func TestScheduler_FailingKeysLeaveCallsToOthers(t *testing.T) {
	t.Parallel()
	healthy := func(failing bool) int64 {
		random := rand.New(rand.NewPCG(1, 1))
		return backlog{
			concurrency: 8, batch: 1, memory: 5000, until: time.Hour,
			key: func(int64) string {
				if random.IntN(100) == 0 {
					return fmt.Sprint("bad ", random.IntN(50))
				}
				return strconv.Itoa(random.IntN(1000))
			},
			takes: func(key string) (time.Duration, bool) {
				if failing && strings.HasPrefix(key, "bad") {
					return 30 * time.Second, true
				}
				return 100 * time.Millisecond, false
			},
		}.run().handled
	}
	require.Greater(t, 3*healthy(true), healthy(false))
}

// The list stays short, because the oldest events come first, and because a call has only events that are close
// together.
func TestList_StaysShort(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 1))
	sizes := backlog{
		concurrency: 16, batch: 10, memory: 2000, until: time.Minute,
		key:   func(int64) string { return strconv.Itoa(random.IntN(1000)) },
		takes: func(string) (time.Duration, bool) { return time.Duration(2+random.IntN(17)) * time.Millisecond, false },
	}.run().list
	slices.Sort(sizes)
	require.Less(t, sizes[len(sizes)/2], 300)
}

// A key fails forever. The others continue until the memory is full of events that wait for it. The list stays small
// enough for a checkpoint all the time.
func TestScheduler_OneKeyFailsForever(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 1))
	result := backlog{
		concurrency: 16, batch: 300, memory: 2000, until: 100 * time.Hour,
		key: func(i int64) string {
			if random.IntN(200) == 0 || i == 0 {
				return "bad"
			}
			return strconv.Itoa(random.IntN(1000))
		},
		takes: func(key string) (time.Duration, bool) { return time.Millisecond, key == "bad" },
	}.run()
	require.Greater(t, result.handled, int64(300_000))
	require.Less(t, slices.Max(result.list), 16<<10)
}

// A dependency is down for two hours, during which every call fails immediately. After that, 50 keys still fail. Few
// calls are made and no events are skipped during the outage, and the other keys continue soon after it.
func TestScheduler_OutageSkipsNoEvent(t *testing.T) {
	t.Parallel()
	const skipAfter, concurrency, down = 5, 16, 2 * time.Hour
	random := rand.New(rand.NewPCG(1, 1))
	newRun := func(at tenure.Position, retries string) *Scheduler[string] {
		s := New[string](Config{Concurrency: concurrency, RetryDelay: time.Second})
		failed, _ := record.DecodeRetries(retries)
		s.Resume(at, nil, failed)
		return s
	}
	var received []string // the keys
	began := time.Unix(0, 0)
	calls, skipped, succeeded := 0, 0, 0
	s := newRun(earliest, "")
	for now := began; succeeded < 1000; {
		require.Less(t, now.Sub(began), down+2*time.Minute, "the healthy keys still wait")
		for s.count < 2000 {
			at := s.read.SequenceNumber() + 1
			if at == int64(len(received)) {
				key := strconv.Itoa(random.IntN(1000))
				if at < 50 || random.IntN(1000) == 0 {
					key = fmt.Sprint("bad ", at%50)
				}
				received = append(received, key)
			}
			s.Receive(received[at], Header{Position: tenure.At(at), Key: received[at], Size: 1500}, now)
		}
		c := s.Next(now, 1, 0)
		if c == nil {
			now = s.Due(now)
			require.NotZero(t, now)
			continue
		}
		now = now.Add(time.Millisecond)
		isDown := now.Sub(began) < down
		if !isDown && !strings.HasPrefix(c.First(), "bad") {
			succeeded++
			s.Succeeded(c)
			continue
		}
		if isDown {
			calls++
			require.Less(t, calls, 4*1100+int(down/time.Second)) // each key once in each run, and a retry a second
		}
		if s.CountFailure(c, errBroken, now) >= skipAfter {
			if isDown {
				skipped++
			}
			s.Store(c)
		}
		if s.End(c); isDown && calls%3000 == 0 { // The partition moves away and back, or its reader fails.
			at, _ := s.Checkpoint()
			s = newRun(at, s.Retries())
		}
	}
	require.Less(t, skipped, 50) // at the oldest event, as with one call at a time
}
