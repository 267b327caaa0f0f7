package operatorcmd

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/internal/background"
)

// This file is how a command waits until members have done what it has requested.

// obstacle is why a partition is not in the state that a command has requested.
type obstacle struct {
	what    string // continues "partition 7"
	do      advice.Advice
	isFinal bool // waiting is pointless, because only an operator can remove it
}

// goal returns nil if a partition is in the requested state.
type goal func(*inspect.View, inspect.Partition) *obstacle

// explainAfter is how long a command waits before it prints what it waits for. Every handover passes through states
// that read like faults, such as a partition that is unowned.
const explainAfter = 2 * time.Second

// await waits until the given partitions have reached the goal, and prints its progress to standard error. It fails
// after the timeout, or as soon as an obstacle is final. With --timeout 0, it returns immediately.
func (s *operation) await(ids []string, check goal) error {
	if s.flags.timeout == 0 {
		return nil
	}

	err := s.awaitGoal(ids, check)
	if err != nil && s.ctx.Err() != nil {
		s.Notef("stopped waiting. The %s was requested in full, and was not undone.", s.flags.request)
	}

	return err
}

// awaitGoal is the loop of [operation.await].
func (s *operation) awaitGoal(ids []string, check goal) error {
	// A state from before the request could look like the goal: until a drain shows, the member still accepts parts.
	if err := s.catchUp(); err != nil {
		return err
	}

	waiting, cancel := context.WithTimeout(s.ctx, s.flags.timeout)
	defer cancel()

	explain := time.After(explainAfter)

	var printed string
	var isSlow bool
	for {
		// The time may run out during a rest. The command then looks once more, before it reports a failure.
		isLastLook := waiting.Err() != nil
		began := time.Now()

		snapshot := s.mirror.Snapshot()
		if snapshot.LaterFormat != nil {
			return snapshot.LaterFormat
		}

		left, why := obstacles(s.viewOf(snapshot), ids, check)
		if why == nil {
			return nil
		}

		if why.isFinal {
			return s.notReached(why.what, why.do)
		}

		rest := restAfter(snapshot, time.Since(began))

		progress := printed
		switch {
		case printed == "":
			progress = "waiting for " + screen.Count(len(left), "partition", "partitions")
		case isSlow:
			progress = fmt.Sprintf("%d left (%s): %s", len(left), inspect.Some(left, 8), why.what)
		}

		if progress != printed {
			printed = progress
			s.Notef("%s: %s", s.flags.doing, progress)
		}

		switch {
		case s.ctx.Err() != nil:
			return context.Cause(s.ctx)
		case isLastLook:
			return s.timedOut(left, why)
		}

		background.Pause(waiting, rest)

		select {
		case <-waiting.Done():
		case <-explain:
			isSlow = true
		case <-snapshot.Changed():
			if err := s.mirror.Err(); err != nil {
				return fmt.Errorf("follow the group: %w", err)
			}
		}
	}
}

// timedOut returns the error for partitions that have not reached the goal in time.
func (s *operation) timedOut(left []string, why *obstacle) error {
	// If etcd is failing, the mirror is stale, and we would blame the members for that.
	if err := s.checkEtcd(); err != nil {
		return err
	}

	return s.notReached(fmt.Sprintf("after %v, the command is still %s: %s; %s",
		s.flags.timeout, s.flags.doing, inspect.Some(left, 8), why.what), why.do)
}

// checkEtcd returns an error unless etcd responds to a linearizable read.
func (s *operation) checkEtcd() error {
	ctx, cancel := context.WithTimeout(s.ctx, s.Etcd.DialTimeout)
	defer cancel()

	if _, err := s.store.Session.Txn.Record(ctx, s.store.KindKey(s.group)); err != nil {
		return &problem.Error{
			Kind: problem.Etcd, What: "the " + s.flags.request + " was requested, but etcd does not report its result",
			Err: err, Do: inspect.EtcdStatus(),
		}
	}

	return nil
}

// obstacles returns the given partitions that have not reached the goal, and the obstacle to report, which names its
// partition: a final one if there is any, and otherwise the first.
func obstacles(v *inspect.View, ids []string, check goal) (left []string, why *obstacle) {
	for _, id := range ids {
		// A partition that has neither a record nor an entry in the list is gone, and needs nothing.
		p, exists := v.Partition(id)
		if !exists {
			continue
		}

		if found := check(v, p); found != nil {
			found.what = "partition " + id + " " + found.what
			if found.isFinal {
				return []string{id}, found
			}

			left = append(left, id)
			why = cmp.Or(why, found)
		}
	}

	return left, why
}

func (s *operation) notReached(what string, do advice.Advice) error {
	return &problem.Error{What: what + ". The " + s.flags.request + " was not undone", Do: do}
}
