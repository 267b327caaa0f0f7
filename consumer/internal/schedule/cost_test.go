package schedule

import (
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/tenure-go/tenure"
)

// feeder passes events to a scheduler.
type feeder struct {
	*Scheduler[int]

	now  time.Time
	next int64
}

func newFeeder(concurrency int) *feeder {
	f := &feeder{Scheduler: New[int](Config{Concurrency: concurrency, RetryDelay: time.Second}), now: time.Unix(0, 0)}
	f.Resume(earliest, nil, nil)
	return f
}

func (f *feeder) feed(key string) {
	f.Receive(0, Header{Position: tenure.At(f.next), Key: key}, f.now)
	f.next++
}

// One operation is a call, with 2,000 events in the buffer and all calls in use.
func BenchmarkNext_Healthy(b *testing.B) {
	for _, test := range []struct{ concurrency, batch, keys int }{
		{1, 1, 0}, {1, 100, 0}, {16, 1, 0}, {16, 1, 20}, {16, 1, 1000}, {16, 10, 1000},
	} {
		b.Run(fmt.Sprintf("calls=%d,batch=%d,keys=%d", test.concurrency, test.batch, test.keys), func(b *testing.B) {
			// A multiplicative hash spreads the keys unevenly, like real ones.
			names := make([]string, 1<<16)
			for i := 0; i < len(names) && test.keys > 0; i++ {
				names[i] = strconv.FormatUint(uint64(i*i)*0x9e3779b97f4a7c15>>40%uint64(test.keys), 10)
			}

			f := newFeeder(test.concurrency)
			b.ReportAllocs()
			for b.Loop() {
				for f.count < 2000 {
					f.feed(names[f.next%int64(len(names))])
				}
				for f.Next(f.now, test.batch, 0) != nil {
					continue
				}
				f.Succeeded(f.running[0])
			}
		})
	}
}

// One operation is a call for a healthy key, while another key has many events and is failing or catching up.
func BenchmarkNext_BehindAnotherKey(b *testing.B) {
	for _, state := range []string{"failing", "catching up"} {
		for _, held := range []int{0, 16_000} {
			b.Run(fmt.Sprintf("%s,held=%d", state, held), func(b *testing.B) {
				f := newFeeder(16)
				for range 1 + held {
					f.feed("down")
				}

				// A key that catches up is always in a call.
				if c := f.Next(f.now, 1, 0); state == "failing" {
					f.CountFailure(c, errBroken, f.now)
					f.End(c)
				}

				b.ReportAllocs()
				for b.Loop() {
					f.feed("up")
					f.Succeeded(f.Next(f.now, 1, 0))
				}
			})
		}
	}
}
