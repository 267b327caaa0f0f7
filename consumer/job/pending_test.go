package job

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
)

// In these tests, the sources of later processes omit the parts that an earlier one has begun.

// tenSteps returns a handler that takes ten steps of a second for each part, and counts them.
func tenSteps(count *tally) Handler {
	return Steps(func(ctx context.Context, part Part, n *int) (bool, error) {
		*n++
		count.add(part.ID)
		return *n == 10, work(ctx, time.Second)
	})
}

func (f *fleet) awaitStep(part string) {
	f.t.Helper()
	f.await("a step is stored", func(s *groups.Snapshot) bool {
		stored := s.Checkpoints.Has(part)
		return stored
	})
}

func TestRun_RestartResumesUnlistedPart(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		var count tally
		first := f.start("a", tenSteps(&count))
		f.awaitStep("0")
		first.stop()
		require.ErrorIs(t, first.result(), context.Canceled)
		require.NoError(t, f.startWith(f.connect(), "a", balancer.Fixed(), tenSteps(&count)).result())
		require.Equal(t, map[string]int{"0": 10}, count.all())
	})
}

func TestRun_RestartRetriesUnlistedPart(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		fail := Whole(func(context.Context, Part) error { return tenure.Permanent(errBroken) })
		require.Len(t, f.start("a", fail).failed(), 1)
		again := f.startWith(f.connect(), "a", balancer.Fixed(), fail)
		require.Equal(t, map[string]string{"0": "broken"}, again.failed())
		var count tally
		require.NoError(t, f.startWith(f.connect(), "a", balancer.Fixed(), count.handler()).result())
		require.Equal(t, once("0"), count.all())
	})
}

// Only another process has listed a part, before this one joins or afterwards. The job is not done without that part.
func TestRun_IncludesPartsOfOtherProcesses(t *testing.T) {
	t.Parallel()
	for name, joinsFirst := range map[string]bool{"listed before the join": false, "listed afterwards": true} {
		start := func(f *fleet, count *tally) (ours, other *process) {
			if joinsFirst {
				ours = f.startWith(f.connect(), "b", balancer.Fixed("own"), tenSteps(count))
				f.awaitStep("own")
			}
			other = f.startWith(f.connect(), "a", balancer.Fixed("x"), Whole(func(ctx context.Context, _ Part) error {
				return work(ctx, time.Hour)
			}), parallelism(1))
			f.await("x has an owner", func(s *groups.Snapshot) bool { return s.Ownerships.Get("x").OwnerID == "a" })
			if !joinsFirst {
				ours = f.startWith(f.connect(), "b", balancer.Fixed("own"), tenSteps(count))
			}
			f.await("the own part is done", func(s *groups.Snapshot) bool { return len(s.Controls.Finished) == 1 })
			return ours, other
		}
		t.Run(name+", this process stops", func(t *testing.T) {
			run(t, 0, func(t *testing.T, f *fleet) {
				ours, _ := start(f, new(tally))
				ours.stop()
				require.EqualError(t, ours.result(), "stopped before the job was done, 1 of 2 parts left (x)")
			})
		})
		t.Run(name+", the other process stops", func(t *testing.T) {
			run(t, 0, func(t *testing.T, f *fleet) {
				var count tally
				ours, other := start(f, &count)
				other.stop()
				require.NoError(t, ours.result())
				require.Equal(t, map[string]int{"own": 10, "x": 10}, count.all())
			})
		})
	}
}

// An operator drops a part that was listed by mistake.
func TestRun_DoesNotRetryRemovedPart(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		fail := Whole(func(context.Context, Part) error { return tenure.Permanent(errBroken) })
		require.Len(t, f.start("a", fail).failed(), 1)
		require.NoError(t, admin.RemovePartitions(t.Context(), f.observer.Store, f.group, f.ids))
		require.NoError(t, f.startWith(f.connect(), "a", balancer.Fixed(), fail).result())
	})
}

// Each process lists the files that exist when it starts, so the second one lists more. One of those is damaged.
func TestRun_EndsIfProcessesListDifferentParts(t *testing.T) {
	run(t, 0, func(t *testing.T, f *fleet) {
		var count tally
		do := Whole(func(ctx context.Context, part Part) error {
			if part.ID == "damaged" {
				return errBroken
			}
			count.add(part.ID)
			if part.ID == "0" {
				return work(ctx, time.Minute)
			}
			return work(ctx, time.Second)
		})

		first := f.startWith(f.connect(), "a", balancer.Fixed("0"), do, parallelism(4), maxAttempts(2))
		f.awaitOwned(1)
		later := balancer.Fixed("0", "damaged", "x", "y", "z")
		second := f.startWith(f.connect(), "b", later, do, parallelism(1), maxAttempts(2))

		require.Len(t, second.failed(), 1)
		require.Len(t, first.failed(), 1)
		require.Equal(t, once("0", "x", "y", "z"), count.all())
	})
}

func TestRun_WorksOnPartsThatOnlyAnotherProcessLists(t *testing.T) {
	run(t, 0, func(t *testing.T, f *fleet) {
		var here tally
		f.startWith(f.connect(), "a", balancer.Fixed("0"), Whole(func(ctx context.Context, part Part) error {
			here.add(part.ID)
			return work(ctx, 5*time.Second)
		}), parallelism(4))
		f.awaitOwned(1)

		slowly := Whole(func(ctx context.Context, _ Part) error { return work(ctx, 30*time.Second) })
		second := f.startWith(f.connect(), "b", balancer.Fixed("1", "2", "3", "4", "5"), slowly, parallelism(1))

		require.NoError(t, second.result())
		require.Len(t, here.all(), 5)
	})
}
