package planner

import (
	"context"
	"errors"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/shell"
)

// prune removes the partitions from the group's list that no member lists anymore. Otherwise the list of a service
// whose partitions come and go would fill up, and so would each member's record of what it lacks.
//
// That loses nothing: checkpoints stay, and a member whose source lists a partition again adds it back. Unless a source
// has dropped them, the partitions are recorded as abandoned, see [groups.Abandoned].
//
// A dropped partition leaves without a delay. Each new planner would start that over, so a nightly run would never
// remove one. The removal requires that the plan is unchanged, which is enough because members claim only what is
// planned. If it required that no partition was claimed meanwhile, it would never succeed in a list that keeps
// changing.
func (p *planner) prune(ctx context.Context) error {
	// A job keeps its parts.
	if p.config.Finite {
		return nil
	}

	lacked := groups.LackedByAll(p.view.Members)
	dropped := groups.DroppedByAny(p.view.Members)
	p.orphans.follow(lacked, dropped)

	// If the watch had lost the change of a page, we would overwrite that. Waiting for a read also limits the attempts
	// while a departed partition drains.
	if !p.viewIsRead {
		return nil
	}

	err := p.removeDeparted(ctx, lacked, dropped)

	// The partitions only stay in the list, which is no reason to stop the others.
	if errors.Is(err, groups.ErrTooManyPartitions) {
		p.config.Log.Error("departed partitions stay in the list (will retry)", zap.Error(err))
		return nil
	}

	return err
}

// removeDeparted updates the record of abandoned partitions, and then the list.
func (p *planner) removeDeparted(ctx context.Context, lacked []string, dropped map[string]bool) error {
	departed, err := p.config.Records.Unowned(ctx, p.config.Group, p.departed(lacked))
	if err != nil {
		return err
	}

	// In the other order, the checkpoint of an abandoned partition would look safe to delete in between.
	abandoned := slices.DeleteFunc(slices.Clone(departed), func(id string) bool { return dropped[id] })
	next, unusedExcuses := p.nextAbandoned(abandoned)
	p.warnOfAbandoned(next, len(p.view.Controls.Partitions)-len(abandoned))

	isRecorded := next.Equal(p.view.Controls.Abandoned)
	if !isRecorded {
		if isRecorded, err = p.leadership.SetAbandoned(ctx, p.view, next); err != nil {
			return err
		}
	}

	// If the record is corrupt, that must not keep the dropped partitions in the list too.
	if !isRecorded {
		departed = slices.DeleteFunc(departed, func(id string) bool { return !dropped[id] })
		abandoned = nil
		unusedExcuses = p.orphans.excuses
	}

	if len(departed) > 0 {
		if isRemoved, err := p.leadership.Prune(ctx, p.view, departed); !isRemoved {
			return err
		}

		p.config.Log.Info("removed partitions that no member lists", zap.Int("partitions", len(departed)),
			zap.Int("abandoned", len(abandoned)), zap.String("first", departed[0]))
	}

	p.orphans.keepExcuses(unusedExcuses)
	p.orphans.excuses += len(departed) - len(abandoned)

	return nil
}

// departed returns those of the lacked partitions that can leave the group's list, in byte order. It spares those with
// a pause or a pin, so that the operator still sees them.
func (p *planner) departed(lacked []string) []string {
	if len(lacked) == 0 {
		return nil
	}

	// A member that is away within its grace keeps its assignment, and may list more than the others.
	assigned := make(map[string]bool)
	for _, a := range p.assignments {
		for _, id := range a.Partitions {
			assigned[id] = true
		}
	}

	controls := &p.view.Controls

	return slices.DeleteFunc(slices.Clone(lacked), func(id string) bool {
		_, isListed := slices.BinarySearch(controls.Partitions, id)
		_, isPaused := controls.Paused[id]
		_, isPinned := controls.Pinned[id]

		return !isListed || assigned[id] || isPaused || isPinned || p.orphans.awaits(id)
	})
}

// nextAbandoned returns the record of abandoned partitions with those that are added, and without those that have
// returned.
func (p *planner) nextAbandoned(added []string) (next groups.Abandoned, unusedExcuses int) {
	controls := &p.view.Controls
	others := len(controls.Partitions) - len(added)

	// A partition that is in the list again has had a member since. If it has lost that too, it is added once more.
	next = controls.Abandoned.Without(controls.Partitions).With(added)

	// A restart abandons about as many partitions as the sources drop in the minute after it. If many are added, and that
	// explains not even half of them, the cause is something else.
	excuses := p.orphans.excuses
	isUnexplained := groups.Abandoned{Counted: len(added)}.AreMany(others) && 2*excuses < len(added)

	if !next.WereMany && !isUnexplained {
		excused := min(excuses, next.Counted)
		next.Counted -= excused
		excuses -= excused
	}

	next.WereMany = next.WereMany || next.AreMany(others)

	return next, excuses
}

// warnEvery is how often the planner repeats its warning of abandoned partitions.
const warnEvery = 5 * time.Minute

func (p *planner) warnOfAbandoned(abandoned groups.Abandoned, others int) {
	switch {
	case !abandoned.AreMany(others):
		p.warnedOfAbandonedAt = time.Time{}
	case time.Since(p.warnedOfAbandonedAt) >= warnEvery:
		p.warnedOfAbandonedAt = time.Now()

		accept := shell.Command("tenure partition remove", p.config.Group.String()).With("--abandoned")
		p.config.Log.Warn("a quarter or more of the partitions have lost their last member",
			zap.Int("partitions", len(abandoned.Partitions)), zap.String("first", abandoned.Partitions[0]),
			zap.String("remedy", "start a member that lists them, or else accept their loss: "+accept.String()))
	}
}

// orphans are the partitions that no member lists, and that no source has dropped. Each stays in the list for
// orphanWait.
//
// Suppose that only Bob lists partition 7, and he restarts or loses his lease. If 7 left the list meanwhile,
// directories would fail its requests, and all members would have to compare their lists twice.
//
// The last member to stop waits too. If members list different partitions, stopping them in turn would otherwise remove
// live ones.
type orphans struct {
	waitUntil map[string]time.Time // by partition
	joinedAt  time.Time            // when the planner's own member joined

	// excuses is a number of dropped partitions, each of which excuses an abandoned one, see [groups.Abandoned].Counted.
	excuses int
}

const (
	orphanWait = time.Minute

	// maxOrphans bounds the list of a group whose members never stay for orphanWait. Each planner starts the wait over,
	// so none would ever remove an orphan. It does not apply once the planner's member has stayed for that long.
	maxOrphans = 1000
)

// follow accounts for the partitions that all members lack.
func (o *orphans) follow(lacked []string, dropped map[string]bool) {
	orphaned := slices.DeleteFunc(slices.Clone(lacked), func(id string) bool { return dropped[id] })

	until := time.Now()
	if len(orphaned) <= maxOrphans || time.Since(o.joinedAt) >= orphanWait {
		until = until.Add(orphanWait)
	}

	next := make(map[string]time.Time, len(orphaned))
	for _, id := range orphaned {
		next[id] = until
		if earlier, isKnown := o.waitUntil[id]; isKnown {
			next[id] = earlier
		}
	}

	o.waitUntil = next
}

// awaits reports whether a member that lists the partition may still return.
func (o *orphans) awaits(id string) bool { return time.Now().Before(o.waitUntil[id]) }

// keepExcuses keeps unused excuses for the orphans that are waiting, if there are any. If they lasted longer, the
// departures of a year would excuse a bad release.
func (o *orphans) keepExcuses(unused int) {
	o.excuses = 0

	for id := range o.waitUntil {
		if o.awaits(id) {
			o.excuses = unused
			return
		}
	}
}
