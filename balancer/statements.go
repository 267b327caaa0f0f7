package balancer

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure/balancer/internal/failure"
	"github.com/tenure-go/tenure/internal/groups"
)

// statements tells the planner two facts, from which it decides where failing partitions go:
//
//   - whether this member's calls succeed, in the member's record
//   - that a partition keeps failing on this member, in a record of the partition. Whichever member the partition next
//     works on deletes all such records.
type statements struct {
	*env

	policy failure.Policy
	health failure.Health
	stated groups.Health // the health in the member's record

	failed    map[*slot]string          // partitions to record as failed here, with the public reason
	recovered map[string][]string       // records to delete: owner IDs by partition
	waiting   map[*slot]chan<- struct{} // see memberctx.Trouble.Stays

	task task
}

func newStatements(e *env, policy failure.Policy) *statements {
	return &statements{
		env:       e,
		policy:    policy,
		health:    failure.Health{Hold: failure.Hold{Initial: e.timing.hold}},
		failed:    make(map[*slot]string),
		recovered: make(map[string][]string),
		waiting:   make(map[*slot]chan<- struct{}),
	}
}

// noteFailure is called after each failure that the machine may have caused. move means that another member should try.
func (st *statements) noteFailure(s *slot, failures int, move bool) {
	if move || failures >= failure.SuspectAfter {
		st.health.FailingSince(s.failures.Began)
	}

	if move {
		st.failed[s] = fmt.Sprintf("its handler failed %d times in a row", failures)
		if failures == 1 {
			st.failed[s] = "its handler failed"
		}
	}
}

// noteEnd is called when a handler has returned. A part of a job can be done before any step has seen it work.
func (st *statements) noteEnd(s *slot, a *assigned) {
	delete(st.waiting, s)

	if at, progressed := s.run.Progress(); progressed {
		st.health.Succeeded(at)
	}
	if failed, exists := a.Failed[s.id]; exists && s.run.Finished() {
		st.recovered[s.id] = failed.On
	}
}

// step writes the statements that have changed.
func (st *statements) step(ctx context.Context, now time.Time, a *assigned, all *slots, member *membership) {
	st.findSuccess(now, all)
	st.findRecovered(now, a, all)

	for s, stays := range st.waiting {
		if st.hasFailedHere(a, s.id) {
			close(stays)
			delete(st.waiting, s)
		}
	}

	for s := range st.failed {
		stillFails := s.phase == resting || (s.phase == handling && s.failures.trouble.Move)
		if !stillFails || st.hasFailedHere(a, s.id) {
			delete(st.failed, s)
		}
	}

	health := st.currentHealth(now)
	isCurrent := health == st.stated && len(st.failed) == 0 && len(st.recovered) == 0
	if !isCurrent && st.isDue(&st.task, now) {
		st.write(ctx, now, a, member)
	}
}

// hasFailedHere reports whether the planner knows that an assigned partition has failed on this member.
func (st *statements) hasFailedHere(a *assigned, id string) bool {
	return slices.Contains(a.Failed[id].On, st.options.OwnerID)
}

// findSuccess looks for a handler that works, if the member's health is in doubt. Successes are too frequent to wake
// the loop, so it polls.
func (st *statements) findSuccess(now time.Time, all *slots) {
	if st.health.Succeeds() {
		return
	}

	for s := range all.busy {
		if !s.phase.hasHandler() {
			continue
		}
		st.wakeBy(now.Add(st.timing.restartFirst))

		if at, progressed := s.run.Progress(); progressed {
			st.health.Succeeded(at)
		}

		// A plain handler need not write checkpoints, so it works if it keeps running. A consumer or a job that keeps
		// running may just be waiting for an event or for a call.
		keepsRunning := s.failures.Count == 0 && now.Sub(s.run.Began()) >= st.timing.worksAfter
		if keepsRunning && !st.client.ReportsTrouble {
			st.health.Succeeded(now)
		}
	}
}

// findRecovered looks for partitions that have failed before, and work on this member.
func (st *statements) findRecovered(now time.Time, a *assigned, all *slots) {
	for id, failed := range a.Failed {
		s := all.byID[id]
		if s == nil || s.phase != handling {
			continue
		}

		run := s.describeRun()
		hasProgressed := run.Progressed && !s.failures.trouble.Move
		keepsRunning := s.failures.Count == 0 && st.policy.Works(run, now)

		// If the partition fails only on the other members, it must not return to them too soon for the sake of
		// balance. If it has failed here too, the cause was not theirs.
		isHeld := !st.hasFailedHere(a, id) && now.Sub(run.Began) < time.Duration(failed.Seconds)*time.Second

		if (hasProgressed || keepsRunning) && !isHeld {
			st.recovered[id] = failed.On
		} else {
			st.wakeBy(now.Add(st.timing.worksAfter))
		}
	}
}

// currentHealth returns what the member's record should state.
func (st *statements) currentHealth(now time.Time) groups.Health {
	switch {
	case st.health.Succeeds():
		return groups.Healthy
	case now.Before(st.health.Hold.Until):
		st.wakeBy(st.health.Hold.Until)
		return groups.Failing
	}
	return groups.Probing
}

// write sends all pending statements. The health goes first, so that the planner knows it when it moves a partition.
func (st *statements) write(ctx context.Context, now time.Time, a *assigned, member *membership) {
	slots := make(map[string]*slot, len(st.failed))
	for s := range st.failed {
		slots[s.id] = s

		// A partition that has already failed elsewhere is no reason to keep healthy ones away from this member.
		if len(a.Failed[s.id].On) == 0 {
			st.health.Hold.Extend(now)
		}
	}

	var failed []groups.FailedOwnership
	for s, reason := range st.failed {
		firstLine, _, _ := strings.Cut(recordText(s.failures.last), "\n")
		seconds := int(math.Ceil(st.health.Hold.Duration().Seconds()))
		failed = append(failed, groups.FailedOwnership{
			Ownership: s.ownership(),
			Control:   groups.Control{Reason: reason, Error: firstLine, Seconds: seconds},
		})
	}
	slices.SortFunc(failed, func(a, b groups.FailedOwnership) int {
		return strings.Compare(a.Ownership.PartitionID, b.Ownership.PartitionID)
	})

	health := st.currentHealth(now)
	isChanged := health != st.stated
	recovered := st.recovered
	st.recovered = make(map[string][]string)
	clear(st.failed)

	var recorded []groups.FailedOwnership
	st.runTask(ctx, &st.task, "tell the planner about failures", func(ctx context.Context) (err error) {
		if isChanged {
			if err := member.update(func(m *groups.Member) { m.Health = health }); err != nil {
				return err
			}
		}
		if err := st.records.ClearFailedOn(ctx, st.group, recovered); err != nil || len(failed) == 0 {
			return err
		}
		recorded, err = st.records.RecordFailedOn(ctx, failed)
		return err
	}, func(err error) { // What is missing after an error is written after the next failure.
		switch {
		case err != nil && isChanged:
			st.stated = unknownHealth
		case isChanged:
			st.logHealth(health)
			st.stated = health
		}
		st.logRecorded(recorded, slots)
	})
}

// unknownHealth differs from every health, so that the member writes its record again.
const unknownHealth groups.Health = "unknown"

func (st *statements) logHealth(health groups.Health) {
	switch health {
	case groups.Healthy:
		st.log.Info("calls succeed again")
	case groups.Failing:
		st.log.Warn("no call succeeds, asking for no further partitions", zap.Duration("for", st.health.Hold.Duration()))
	case groups.Probing:
		st.log.Info("no call succeeds, accepting partitions to find out why")
	}
}

func (st *statements) logRecorded(recorded []groups.FailedOwnership, slots map[string]*slot) {
	if len(recorded) == 0 {
		return
	}

	for _, f := range recorded {
		s := slots[f.Ownership.PartitionID]
		st.emitFor(s, EventExcluded, f.Control.Reason, s.failures.last)
	}

	first := recorded[0]
	st.log.Warn("partitions keep failing here, and move if another member works", zap.Int("partitions", len(recorded)),
		zap.String("first", first.Ownership.PartitionID), zap.String("reason", first.Control.Reason),
		zap.Error(slots[first.Ownership.PartitionID].failures.last))
}
