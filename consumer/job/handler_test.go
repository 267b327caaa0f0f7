package job

import (
	"context"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/groups"
)

// JSON would store this cursor as {}, and the first page would be copied forever.
func TestNew_RejectsLossyCursor(t *testing.T) {
	t.Parallel()
	type position struct{ id int }
	step := func(_ context.Context, _ Part, at *position) (bool, error) { return at.id > 2, nil }
	client := etcdtest.NewClient(t, etcdtest.Shared())
	_, err := New(client, tenure.NewGroup("a", "b"), balancer.Fixed("0"), Steps(step), nil)
	require.ErrorIs(t, err, tenure.ErrInvalidArgument)
	require.ErrorContains(t, err, "cursor.id is not exported")
}

func TestSteps_FailureDoesNotChangeCursor(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		type position struct {
			At    time.Time
			Pages map[int]bool
		}
		var seen []int
		p := f.start("a", Steps(func(_ context.Context, _ Part, at *position) (bool, error) {
			seen = append(seen, len(at.Pages))
			if at.Pages == nil {
				at.Pages = make(map[int]bool)
			}
			if at.Pages[len(seen)] = true; len(seen) == 2 {
				return true, errBroken
			}
			return len(at.Pages) == 3, nil
		}))
		require.NoError(t, p.result())
		require.Equal(t, []int{0, 1, 1, 2}, seen)
	})
}

// A crash can lose the end of a part. The step that follows must not get a cursor from beyond that end.
func TestSteps_LastCursorIsNotStored(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		require.NoError(t, f.start("a", Steps(func(_ context.Context, _ Part, n *int) (bool, error) {
			*n++
			return *n == 10, nil
		})).result())
		done := f.await("the part is done", func(s *groups.Snapshot) bool { return s.Checkpoints.Get("0").State.Finished })
		require.Contains(t, done.Checkpoints.Get("0").String(), "offset 9")
	})
}

// An operator resets parts to a number, to the beginning, and to an invalid cursor.
func TestSteps_CursorsAfterReset(t *testing.T) {
	run(t, 3, func(t *testing.T, f *fleet) {
		f.reset("0", `{"sequence_number":7}`)
		f.reset("1", `{"sequence_number":-1}`)
		f.reset("2", `{"offset":"seven"}`)
		var steps tally
		p := f.start("a", Steps(func(_ context.Context, part Part, n *int) (bool, error) {
			steps.add(part.ID)
			*n++
			return *n == 10, nil
		}))
		require.Contains(t, p.failed()["2"], "the stored cursor seven is not the JSON of a int")
		require.Equal(t, map[string]int{"0": 3, "1": 10}, steps.all())
	})
}

// A retry would repeat the effects of the step, and fail in the same way.
func TestSteps_UnstorableCursorIsNotRetried(t *testing.T) {
	run(t, 2, func(t *testing.T, f *fleet) {
		var steps tally
		p := f.start("a", Steps(func(_ context.Context, part Part, x *float64) (bool, error) {
			steps.add(part.ID)
			*x = math.Inf(1)
			return part.ID == "1", nil
		}))
		require.Contains(t, p.failed()["0"], "encode the cursor")
		require.Len(t, p.failed(), 1)
		require.Equal(t, once("0", "1"), steps.all())
	})
}
