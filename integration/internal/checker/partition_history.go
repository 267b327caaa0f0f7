package checker

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/tenure-go/tenure/integration/internal/member"
)

// partitionHistory holds the calls and changes of one partition, and checks that they are linearizable.
type partitionHistory struct {
	id         string
	calls      []*call
	changes    []Change
	stats      *CallStats
	violations Violations

	operations []porcupine.Operation
	earliest   time.Duration           // lower bound on the time of the latest change
	ended      map[int64]time.Duration // when a checkpoint's call returned, by sequence number
	releasing  map[int64]time.Duration // when the first release of an ownership began, by etag
	claims     map[string]*call        // by owner
}

func (l *partitionHistory) foundf(check, format string, args ...any) {
	l.violations = append(l.violations, Violation{check, "partition " + l.id + ": " + fmt.Sprintf(format, args...)})
}

// state is the state of a partition in etcd.
type state struct {
	revision int64 // of the latest change
	etag     int64 // of the ownership; 0 if there is none
	owner    string
	sequence int64 // of the checkpoint; -1 if there is none
	fence    int64 // etag under which the checkpoint was written
}

// step is a state transition or an assertion about the state.
type step struct {
	revision int64 // of the change; 0 if there is none
	text     string
	apply    func(state) (state, bool) // returns false if the step is impossible in this state
}

// newModel returns the model of a partition with the given initial state.
func newModel(start state) porcupine.Model {
	return porcupine.Model{
		Init: func() any { return start },
		Step: func(current, input, _ any) (bool, any) {
			s, isStep := input.(step)
			at, isState := current.(state)
			next, ok := s.apply(at)
			return ok && isStep && isState, next
		},
	}
}

func (l *partitionHistory) add(began, ended time.Duration, s step) {
	l.operations = append(l.operations, porcupine.Operation{Call: int64(began), Return: int64(ended), Input: s})
}

// addChange adds a change in etcd.
func (l *partitionHistory) addChange(began, ended time.Duration, c Change, text string, do func(state) (state, bool)) {
	l.earliest = max(l.earliest, began)
	text = fmt.Sprintf("at revision %d %s", c.Revision, text)
	l.add(began, ended, step{c.Revision, text, func(at state) (state, bool) {
		next, ok := do(at)
		next.revision = c.Revision
		return next, ok && at.revision < c.Revision
	}})
}

func (l *partitionHistory) check() {
	updates := make(map[int64]*call)
	l.claims, l.ended, l.releasing = make(map[string]*call), make(map[int64]time.Duration), make(map[int64]time.Duration)
	for _, c := range l.calls {
		switch c.Do {
		case member.Claim:
			l.claims[c.Owner] = c
		case member.Update:
			updates[c.Sequence] = c
			l.ended[c.Sequence] = c.ended
		case member.Release:
			if began, known := l.releasing[c.etag]; !known || c.began < began {
				l.releasing[c.etag] = c.began
			}
		}
	}
	l.addChanges(updates)
	l.checkLate(updates)
	for _, c := range l.calls {
		l.addResponse(c)
	}
	l.checkOrder()
}

// isClaimable reports whether a claim succeeds in a state: if the record is the listed one, or gone. A claim without an
// etag also replaces a record of the same process that no consumer can use: it was released, or reclaimed under an etag
// that its owner does not know.
func (l *partitionHistory) isClaimable(at state, c *call) bool {
	owner := l.claims[at.owner]
	if at.etag == 0 || at.etag == c.etag || c.etag != 0 || owner == nil || processOf(at.owner) != processOf(c.Owner) {
		return at.etag == 0 || at.etag == c.etag
	}
	since, released := l.releasing[at.etag]
	return released && since < c.ended || at.etag != owner.won
}

// checkOrder checks that the operations have a valid order. The time and memory for that grow quadratically with their
// number, so it splits them wherever no operation is in flight. The changes before such a point determine the state at
// it.
func (l *partitionHistory) checkOrder() {
	slices.SortFunc(l.operations, func(a, b porcupine.Operation) int { return cmp.Compare(a.Call, b.Call) })
	at := state{sequence: -1}
	for from := 0; from < len(l.operations); {
		last, to := l.operations[from].Return, from+1
		for ; to < len(l.operations) && l.operations[to].Call <= last; to++ {
			last = max(last, l.operations[to].Return)
		}
		at = l.checkGroup(at, l.operations[from:to])
		from = to
	}
}

// checkGroup checks a group of operations from an initial state, and returns the final state.
func (l *partitionHistory) checkGroup(at state, operations []porcupine.Operation) state {
	result, info := porcupine.CheckOperationsVerbose(newModel(at), operations, linearizeTimeout)
	switch result {
	case porcupine.Ok:
	case porcupine.Illegal:
		l.foundf(Linear, "no order of %d calls and changes explains all responses: %s",
			len(operations), explain(at, operations, info.PartialLinearizationsOperations()))
	case porcupine.Unknown:
		l.foundf(Linear, "found no order of %d calls and changes within %v", len(operations), linearizeTimeout)
	}
	var changes []step
	for _, o := range operations {
		if s, isStep := o.Input.(step); isStep && s.revision > 0 {
			changes = append(changes, s)
		}
	}
	slices.SortFunc(changes, func(a, b step) int { return cmp.Compare(a.revision, b.revision) })
	for _, s := range changes {
		at, _ = s.apply(at)
	}
	return at
}

// explain describes the end of the longest valid order, and the remaining operations.
func explain(start state, operations []porcupine.Operation, partial [][][]porcupine.Operation) string {
	var longest []porcupine.Operation
	for _, order := range partial[0] {
		if len(order) > len(longest) {
			longest = order
		}
	}
	type id struct {
		began, ended int64
		text         string
	}
	textOf := func(o porcupine.Operation) string {
		s, _ := o.Input.(step)
		return s.text
	}
	of := func(o porcupine.Operation) id { return id{o.Call, o.Return, textOf(o)} }
	done := make(map[id]bool)
	model := newModel(start)
	at := model.Init()
	for _, o := range longest {
		done[of(o)] = true
		_, at = model.Step(at, o.Input, nil)
	}
	open := slices.DeleteFunc(slices.Clone(operations), func(o porcupine.Operation) bool { return done[of(o)] })
	slices.SortFunc(open, func(a, b porcupine.Operation) int { return cmp.Compare(a.Return, b.Return) })
	var text strings.Builder
	const limit = 12
	list := func(all []porcupine.Operation) {
		for _, o := range all {
			fmt.Fprintf(&text, "\n    from %v to %v: %s", time.Duration(o.Call), time.Duration(o.Return), textOf(o))
		}
	}
	fmt.Fprintf(&text, "the longest order has %d and ends with", len(longest))
	list(longest[max(0, len(longest)-limit):])
	fmt.Fprintf(&text, "\n  in the state %+v. The next ones of the rest are", at)
	list(open[:min(len(open), limit)])
	return text.String()
}

// addChanges adds all changes in etcd's history.
func (l *partitionHistory) addChanges(updates map[int64]*call) {
	latest := make(map[string]int64) // the revision of each owner's record
	var ownership Change
	for _, c := range l.changes {
		switch {
		case c.Kind == Ownership && c.Deleted:
			deleted := ownership.Revision
			l.stats.Deleted++
			// The exact time is unknown, but it is after the previous change.
			text := fmt.Sprintf("%d is deleted", deleted)
			l.addChange(min(l.earliest, c.Received), c.Received, c, text, func(at state) (state, bool) {
				ok := at.etag == deleted
				at.etag, at.owner = 0, ""
				return at, ok
			})
		case c.Kind == Ownership:
			claim, before := l.claims[c.OwnerID], latest[c.OwnerID]
			latest[c.OwnerID], ownership = c.Revision, c
			switch {
			case claim == nil:
				l.foundf(Linear, "%s owned it at revision %d without a claim", c.OwnerID, c.Revision)
			case c.Revision < claim.won:
				// This is an earlier copy of the claim, and its response was lost. The partition was unowned again when the next
				// copy arrived, which got the response.
				l.stats.Orphaned++
				l.addOwnership(claim.began, c.Received, c, func(at state) bool { return l.isClaimable(at, claim) })
			case before != 0 && c.Revision != claim.won:
				l.stats.Reclaimed++
				l.addOwnership(claim.began, c.Received, c, func(at state) bool {
					// The same caller may have claimed it without getting the response.
					return at.etag == before || at.etag == 0 || processOf(at.owner) == processOf(c.OwnerID)
				})
			default:
				claim.applied = true
				ended, won := claim.ended, claim.outcome == "" && claim.won != 0
				switch {
				case !won:
					// The claim failed, or its outcome is unknown. A delayed copy may still have succeeded. The store then releases
					// the partition.
					ended = never
					l.stats.Orphaned++
				case claim.won != c.Revision:
					l.foundf(Linear, "%s got etag %d at %v, but owned it at revision %d", c.OwnerID, claim.won,
						claim.ended, c.Revision)
				}
				l.addOwnership(claim.began, ended, c, func(at state) bool {
					return l.isClaimable(at, claim) && (!won || at.sequence == claim.Start)
				})
			}
		case c.Kind == Checkpoint:
			update := updates[c.SequenceNumber]
			if update == nil {
				l.foundf(Linear, "checkpoint %d at revision %d has no writer", c.SequenceNumber, c.Revision)
				continue
			}
			update.applied = true
			text := fmt.Sprintf("checkpoint %d is written under %d", c.SequenceNumber, update.etag)
			l.addChange(update.began, min(update.ended, c.Received), c, text, func(at state) (state, bool) {
				ok := at.etag == update.etag
				at.sequence, at.fence = c.SequenceNumber, update.etag
				return at, ok
			})
		}
	}
}

// processOf returns the caller whose goroutine used this owner id.
func processOf(owner string) string {
	process, _, _ := strings.Cut(owner, ".")
	return process
}

// addOwnership adds the put of an ownership record.
func (l *partitionHistory) addOwnership(began, ended time.Duration, c Change, may func(state) bool) {
	l.addChange(began, min(ended, c.Received), c, c.OwnerID+" claims it", func(at state) (state, bool) {
		ok := may(at)
		at.etag, at.owner = c.Revision, c.OwnerID
		return at, ok
	})
}

// addResponse adds the response of a call as an assertion, unless the call's change implies it.
func (l *partitionHistory) addResponse(c *call) {
	requires := func(holds func(state) bool) {
		text := fmt.Sprintf("%s gets a response: %s %s %s %d: %q %+v",
			c.caller, c.Do, c.Owner, c.ETag, c.Sequence, c.outcome, c.listed)
		l.add(c.began, c.ended, step{0, text, func(at state) (state, bool) { return at, holds(at) }})
	}
	succeeded := c.outcome == ""
	switch {
	case c.outcome == member.OutcomeConflict:
		l.foundf(Linear, "%s got a conflict at %v, but there is no other writer", c.caller, c.ended)
	case c.outcome != "" && c.outcome != member.OutcomeLost && c.outcome != member.OutcomeUnknown:
		l.foundf(Linear, "%s got an unexpected error at %v: %s", c.caller, c.ended, c.outcome)
	case c.Do == member.Claim && succeeded && c.won == 0:
		l.stats.Lost++
		if !c.LeaseLost {
			requires(func(at state) bool { return at.etag != c.etag })
		}
	case c.Do == member.Claim && succeeded:
		l.stats.Won++
		if !c.applied {
			l.foundf(Linear, "%s got a successful response at %v, but did not own it", c.Owner, c.ended)
		}
	case c.Do == member.Update && c.outcome == member.OutcomeLost:
		l.stats.Rejected++
		if c.applied {
			l.foundf(Linear, "%s got a rejection at %v, but %d was written", c.Owner, c.ended, c.Sequence)
		}
		if !l.released(c) { // The store may reject it because of the release.
			requires(func(at state) bool { return at.etag != c.etag })
		}
	case c.Do == member.Update && succeeded:
		l.stats.Written++
		if !c.applied { // A concurrent later checkpoint replaced it.
			requires(func(at state) bool { return at.fence == c.etag && l.ended[at.sequence] > c.began })
		}
	case c.Do == member.Release && succeeded:
		requires(func(at state) bool { return at.etag != c.etag })
	case c.Do == member.ListOwnership && succeeded:
		etag, _ := strconv.ParseInt(c.listed.ETag, 10, 64)
		requires(func(at state) bool { return at.etag == etag && at.owner == c.listed.Owner })
	case c.Do == member.ListCheckpoints && succeeded:
		requires(func(at state) bool { return max(at.sequence, 0) == c.listed.Sequence })
	}
}

// released reports whether a release of the same ownership began before the call returned.
func (l *partitionHistory) released(c *call) bool {
	began, ok := l.releasing[c.etag]
	return ok && began < c.ended
}

// checkLate checks that no checkpoint is applied after one whose call began after its own call had returned.
func (l *partitionHistory) checkLate(updates map[int64]*call) {
	latest := make(map[int64]*call) // by fence: the applied call that began last
	for _, c := range l.changes {
		if c.Kind != Checkpoint || updates[c.SequenceNumber] == nil {
			continue
		}
		applied := updates[c.SequenceNumber]
		returned := applied.ended
		if applied.outcome == member.OutcomeUnknown {
			returned = applied.canceled
		}
		if before := latest[applied.etag]; before != nil && returned != 0 && returned < before.began {
			l.foundf(LateCopy, "checkpoint %d returned at %v and was applied at revision %d, after %d, which began at %v",
				applied.Sequence, returned, c.Revision, before.Sequence, before.began)
		}
		if before := latest[applied.etag]; before == nil || applied.began > before.began {
			latest[applied.etag] = applied
		}
	}
}
