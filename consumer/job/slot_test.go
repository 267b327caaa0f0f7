package job

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
)

func TestSlots_FailingPartsDoNotHoldUpOthers(t *testing.T) {
	run(t, 100, func(t *testing.T, f *fleet) {
		// Every tenth part always fails. Alone, the others would take 15 s in six slots. Each bad one keeps its slot
		// for three backoffs.
		var done tally
		handler := Whole(func(ctx context.Context, part Part) error {
			if strings.HasSuffix(part.ID, "3") {
				return errBroken
			}

			defer done.add(part.ID)
			return work(ctx, time.Second)
		})

		a := f.start("a", handler)
		f.start("b", handler)
		f.start("c", handler)

		<-time.After(45 * time.Second)
		require.Len(t, done.all(), 90)
		require.Len(t, a.failed(), 10)
	})
}

func TestSlots_OutageReachesFivePartsPerSlot(t *testing.T) {
	t.Parallel()
	for name, failAfter := range map[string]time.Duration{"refused": time.Millisecond, "timed out": 20 * time.Second} {
		t.Run(name, func(t *testing.T) {
			run(t, 100, func(t *testing.T, f *fleet) {
				recovery := time.Now().Add(30 * time.Minute)

				var failed tally
				var running atomic.Int64
				p := f.start("a", Whole(func(ctx context.Context, part Part) error {
					defer running.Add(-1)
					assert.LessOrEqual(t, running.Add(1), int64(2))

					if time.Now().After(recovery) {
						return nil
					}

					failed.add(part.ID)
					_ = work(ctx, failAfter)
					return tenure.Transient(errBroken)
				}), parallelism(2))

				require.NoError(t, p.result())
				require.LessOrEqual(t, len(failed.all()), 10)
			})
		})
	}
}

// Retries that are due take turns with new parts, even if together they could keep all slots busy.
func TestSlots_SlowFailuresDoNotStarveOthers(t *testing.T) {
	run(t, 10, func(t *testing.T, f *fleet) {
		var done tally
		f.start("a", Whole(func(ctx context.Context, part Part) error {
			if part.ID < "3" {
				_ = work(ctx, 30*time.Second)
				return tenure.Transient(errBroken)
			}

			done.add(part.ID)
			return nil
		}), parallelism(1))

		<-time.After(30 * time.Minute)
		require.Len(t, done.all(), 7)
	})
}

// Four processes with one slot each share eight parts of two minutes. The database proxy of one starts 3 s late.
func TestSlots_BriefErrorDoesNotProlongJob(t *testing.T) {
	run(t, 8, func(t *testing.T, f *fleet) {
		began := time.Now()

		var last *process
		for _, id := range []string{"a", "b", "c", "d"} {
			last = f.start(id, Whole(func(ctx context.Context, _ Part) error {
				if id == "a" && time.Since(began) < 3*time.Second {
					return tenure.Transient(errBroken)
				}

				return work(ctx, 2*time.Minute)
			}), parallelism(1))
		}

		require.NoError(t, last.result())
		require.Less(t, time.Since(began), 4*time.Minute+15*time.Second)
	})
}

// Every second step fails, as after a deadlock. Processes that join later must still find parts.
func TestSlots_SporadicErrorsFreeNone(t *testing.T) {
	run(t, 5, func(t *testing.T, f *fleet) {
		var calls tally
		f.start("a", Steps(func(ctx context.Context, part Part, steps *int) (bool, error) {
			if calls.add(part.ID)%2 == 0 {
				return false, errBroken
			}

			*steps++
			return false, work(ctx, time.Second)
		}), parallelism(1))

		<-time.After(5 * time.Minute)
		require.Equal(t, 1, f.mirror.Snapshot().Ownerships.Len())
	})
}

func TestSlots_FourthFailureInRowFreesOne(t *testing.T) {
	run(t, 2, func(t *testing.T, f *fleet) {
		var calls tally
		p := f.start("a", Whole(func(_ context.Context, part Part) error {
			if calls.add(part.ID); part.ID == "0" {
				return errBroken
			}

			assert.Equal(t, 4, calls.all()["0"])
			return nil
		}), parallelism(1))

		require.Len(t, p.failed(), 1)
	})
}
