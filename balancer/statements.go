package balancer

import (
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure/balancer/internal/failure"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/retry"
)

// statements tells the planner two facts, from which it decides where failing partitions go:
//
//   - whether this member's calls succeed, in the member's record
//   - that a partition keeps failing on this member, in a record of the partition. Whichever member the partition next
//     works on deletes all such records.
type statements struct {
	// These never change, and other goroutines use them too.
	env    *env
	loop   *loop
	policy failure.Policy

	// Only the loop accesses the remaining fields.
	health failure.Health
	stated groups.Health // the health in the member's record

	failed   map[*slot]string          // partitions to record as failed here, with the public reason
	finished map[string][]string       // parts that are done, with the members that they had failed on
	waiting  map[*slot]chan<- struct{} // see driver.FailureReport.Stays

	known map[string]groups.FailedPartition // from the latest assignment

	task task
}

func newStatements(e *env, l *loop, policy failure.Policy) *statements {
	return &statements{
		env:      e,
		loop:     l,
		policy:   policy,
		health:   failure.Health{Hold: failure.Hold{Initial: e.timing.hold}},
		stated:   e.initialHealth(),
		failed:   make(map[*slot]string),
		finished: make(map[string][]string),
		waiting:  make(map[*slot]chan<- struct{}),
	}
}

// initialHealth returns the health with which the member joins.
func (e *env) initialHealth() groups.Health {
	if e.isFinite() {
		return groups.Untested
	}

	return groups.Healthy
}

// noteFailure is called after each failure that the machine may have caused. move means that another member should try.
func (st *statements) noteFailure(s *slot, failures int, move bool) {
	// A partition that fails everywhere stays on its last member, and keeps failing there. If each of those failures
	// counted against the member, it would never look healthy.
	isNews := !st.hasFailedHere(s.id)
	if isNews && (move || failures >= failure.SuspectAfter) {
		st.health.FailingSince(s.failures.Began)

		// If calls run concurrently, one may have succeeded after the first failure, and the member would count as
		// healthy because of it. A request to move means that none has succeeded since, so date the failures after it.
		if at, progressed := s.run.Progress(); move && progressed {
			st.health.FailingSince(at.Add(time.Nanosecond))
		}

		if st.isFirstFailure(s) {
			st.health.Suspect(time.Now())
		}
	}

	if move {
		st.failed[s] = fmt.Sprintf("its handler failed %d times in a row", failures)
		if failures == 1 {
			st.failed[s] = "its handler failed"
		}
	}
}

// isFirstFailure reports whether a partition is not yet known to fail. Otherwise its failure is no reason to keep
// healthy partitions away from this member.
func (st *statements) isFirstFailure(s *slot) bool { return len(st.known[s.id].On) == 0 }

// noteEnd is called when a handler has returned. A part of a job can be done before any step has seen it work.
func (st *statements) noteEnd(s *slot) {
	delete(st.waiting, s)

	if at, progressed := s.run.Progress(); progressed {
		st.health.Succeeded(at)
	}

	if failed, exists := st.known[s.id]; exists && s.run.Finished() {
		st.finished[s.id] = failed.On
	}
}

// step writes the statements that have changed.
func (st *statements) step(ctx context.Context, now time.Time, a *assigned, all *slots, member *membership) {
	st.known = a.Failed
	st.findSuccess(now, all)
	recovered := st.findRecovered(now, all)

	// An assignment that lists the failure and still contains the partition is the planner's decision that it stays.
	for s, stays := range st.waiting {
		if st.hasFailedHere(s.id) {
			close(stays)
			delete(st.waiting, s)
		}
	}

	// Drop the statements that have become untrue or redundant while they waited for their request.
	for s := range st.failed {
		stillFails := s.phase == backoff || (s.phase == handling && s.failures.report.Move)
		if !stillFails || st.hasFailedHere(s.id) {
			delete(st.failed, s)
		}
	}

	health := st.currentHealth(now)
	isCurrent := health == st.stated && len(st.failed) == 0 && len(recovered) == 0
	if !isCurrent && st.loop.isDue(&st.task, now) {
		st.write(ctx, now, recovered, member)
	}
}

// hasFailedHere reports whether the planner knows that an assigned partition has failed on this member.
func (st *statements) hasFailedHere(id string) bool {
	return slices.Contains(st.known[id].On, st.env.options.OwnerID)
}

// findSuccess looks for a handler that works, if the member's health is in doubt. Successes are too frequent to wake
// the loop, so it polls.
func (st *statements) findSuccess(now time.Time, all *slots) {
	if st.currentHealth(now) == groups.Healthy {
		return
	}

	for s := range all.busy {
		if !s.phase.hasHandler() {
			continue
		}

		st.loop.wakeBy(now.Add(st.env.timing.restartFirst))

		if at, progressed := s.run.Progress(); progressed {
			st.health.Succeeded(at)
		}

		// A plain handler need not write checkpoints, so it works if it keeps running. But it may also just be idle, so
		// one that was already running does not end the member's pause. A consumer or a job reports its successes.
		provenAt := s.run.Began().Add(st.env.timing.worksAfter)
		keepsRunning := s.failures.Count == 0 && !now.Before(provenAt)
		if st.env.options.Driver.ReportsFailures || !keepsRunning {
			continue
		}

		st.health.Succeeded(provenAt)
		if !now.Before(st.health.PausedUntil()) {
			st.health.Succeeded(now)
		}
	}
}

// findRecovered returns the partitions that have worked on this member, with the members that they had failed on.
func (st *statements) findRecovered(now time.Time, all *slots) map[string][]string {
	recovered := maps.Clone(st.finished)
	for id, failed := range st.known {
		s := all.byID[id]
		if s == nil || s.phase != handling {
			continue
		}

		run := s.describeRun()
		hasProgressed := run.Progressed && !s.failures.report.Move
		keepsRunning := s.failures.Count == 0 && st.policy.Works(run, now)

		// If the partition fails only on the other members, it must not return to them too soon for the sake of balance
		// or a pin. A part of a job never should. If it has failed here too, the cause was not theirs.
		hasLasted := now.Sub(run.Began) >= time.Duration(failed.Seconds)*time.Second
		hasRecovered := (hasProgressed || keepsRunning) && hasLasted && !st.env.isFinite()
		if st.hasFailedHere(id) {
			hasRecovered = hasProgressed || (keepsRunning && hasLasted)
		}

		if hasRecovered {
			recovered[id] = failed.On
		} else {
			st.loop.wakeBy(now.Add(st.env.timing.worksAfter))
		}
	}

	return recovered
}

// currentHealth returns what the member's record should state.
func (st *statements) currentHealth(now time.Time) groups.Health {
	switch {
	case !st.health.IsTested():
		return st.env.initialHealth()
	case st.health.Succeeds():
		return groups.Healthy
	case now.Before(st.health.PausedUntil()):
		st.loop.wakeBy(st.health.PausedUntil())
		return groups.Failing
	}

	return groups.Probing
}

// write sends all pending statements. The health goes first, so that the planner knows it when it moves a partition.
func (st *statements) write(ctx context.Context, now time.Time, recovered map[string][]string, member *membership) {
	slots := make(map[string]*slot, len(st.failed))
	for s := range st.failed {
		slots[s.id] = s
		if st.isFirstFailure(s) {
			st.health.Hold.Extend(now)
		}
	}

	failed := make([]groups.FailedOwnership, 0, len(st.failed))
	for s, reason := range st.failed {
		failed = append(failed, groups.FailedOwnership{Ownership: s.ownership(), Control: st.control(s, reason)})
	}

	slices.SortFunc(failed, func(a, b groups.FailedOwnership) int {
		return strings.Compare(a.Ownership.PartitionID, b.Ownership.PartitionID)
	})

	health := st.currentHealth(now)
	isChanged := health != st.stated
	clear(st.finished)
	clear(st.failed)

	result := statementsResult{health: health, isChanged: isChanged, failed: failed, slots: slots}
	st.loop.runTask(ctx, &st.task, "tell the planner about failures", func(ctx context.Context) (taskResult, error) {
		if isChanged {
			if err := member.update(func(m *groups.MemberRecord) { m.Health = health }); err != nil {
				return result, err
			}
		}

		err := st.env.records.ClearFailedOn(ctx, st.env.group, recovered)
		if err == nil && len(failed) > 0 {
			result.recorded, err = st.env.records.RecordFailedOn(ctx, failed)
		}

		return result, err
	})
}

// statementsResult describes a request of write.
type statementsResult struct {
	health    groups.Health
	isChanged bool // health was sent

	failed   []groups.FailedOwnership // what was sent
	recorded []groups.FailedOwnership // the part of it that etcd has stored
	slots    map[string]*slot         // of failed, by partition
}

// written handles the result of write.
func (st *statements) written(result statementsResult, err error) {
	// Queue the partitions again. Otherwise they would not move until their next failure, which may be far away.
	if err != nil {
		for _, f := range result.failed {
			st.failed[result.slots[f.Ownership.PartitionID]] = f.Control.Reason
		}
	}

	switch {
	case err != nil && result.isChanged:
		// The record may have either value now. If the health changed back, we would wrongly skip the write.
		st.stated = unknownHealth
	case result.isChanged:
		st.logHealth(result.health)
		st.stated = result.health
	}

	st.logRecorded(result.recorded, result.slots)
}

// control returns the record of a partition that has failed on this member.
func (st *statements) control(s *slot, reason string) groups.Control {
	firstLine, _, _ := strings.Cut(recordText(s.failures.last), "\n")
	class, _ := retry.ClassOf(s.failures.last)

	// A handler that is slow to fail must not count as working on the next member before it has had time to fail there.
	hold := max(st.health.Hold.Duration(), min(2*s.failures.Took, time.Hour))

	return groups.Control{
		Reason:    reason,
		Seconds:   int(math.Ceil(hold.Seconds())),
		Transient: class == retry.Transient,
		Error:     firstLine,
	}
}

// unknownHealth differs from every health, so that the member writes its record again.
const unknownHealth groups.Health = "unknown"

func (st *statements) logHealth(health groups.Health) {
	switch health {
	case groups.Healthy, groups.Untested:
		if st.stated.Fails() {
			st.env.log.Info("calls succeed again")
		}
	case groups.Failing:
		st.env.log.Warn("no call succeeds, asking for no further partitions",
			zap.Duration("for", st.health.Hold.Duration()))
	case groups.Probing:
		st.env.log.Info("no call succeeds, accepting partitions to find out why")
	}
}

func (st *statements) logRecorded(recorded []groups.FailedOwnership, slots map[string]*slot) {
	if len(recorded) == 0 {
		return
	}

	for _, f := range recorded {
		s := slots[f.Ownership.PartitionID]
		st.env.emitFor(s, EventExcluded, f.Control.Reason, s.failures.last)
	}

	first := recorded[0]
	st.env.log.Warn("partitions keep failing here, and move if another member works",
		zap.Int("partitions", len(recorded)),
		zap.String("first", first.Ownership.PartitionID), zap.String("reason", first.Control.Reason),
		zap.Error(slots[first.Ownership.PartitionID].failures.last))
}
