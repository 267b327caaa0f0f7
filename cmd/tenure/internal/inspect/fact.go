package inspect

import (
	"fmt"
	"slices"
	"time"

	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/internal/groups"
)

// fact is something unusual about a partition.
type fact struct {
	word     string // for the STATE column; may be empty
	severity Severity

	// The finding reads "partition 7 VERB STATE: WHY". state and why are both empty if other findings cover the fact.
	verb  string
	state string
	why   string // for the WHY column

	do func(target) []advice.Advice

	// isOfGroup means that a finding about the whole group covers the fact.
	isOfGroup bool

	isPause bool // see [Finding]

	// heldFor is set if the fact is normally transient, and so a finding only if it persists. It reports whether the fact
	// already held for the partition in an earlier view.
	heldFor func(was *row) bool
}

func (f fact) what() string { return joined(f.state, f.why) }

// IsBusy reports whether a partition has too much load for one member.
func (p Partition) IsBusy() bool { return p.Load != nil && p.Load.Share >= busy }

func (p Partition) isUnusual() bool {
	hasState := p.Condition.State != "" || p.MovingTo != "" || p.Listed != "" || p.Stuck != "" || p.IsExpiring
	return hasState || p.IsBusy() || len(p.Corrupt) > 0 || len(p.Controls) > 0
}

// facts returns everything that is unusual about a partition.
func (v *View) facts(p Partition, now time.Time) []fact {
	// A group may have thousands of healthy partitions, so allocate nothing for them.
	if !p.isUnusual() {
		return nil
	}

	return v.factsOfUnusual(p, now)
}

// HasWarning reports whether a partition has a warning, other than for a state that is normally transient.
func (v *View) HasWarning(p Partition) bool {
	isWarning := func(f fact) bool { return f.severity == Warning && f.heldFor == nil }
	return slices.ContainsFunc(v.facts(p, time.Time{}), isWarning)
}

// isLongPart reports whether a [Slow] partition is a part of a job that only takes its time. A stream's handler should
// return within seconds, but one call may be all the work of a part. That needs attention only once an attempt has
// failed, the part is stuck, or it waits for something other than its own work.
func (v *View) isLongPart(p Partition) bool {
	failure := v.Snapshot.Failures[p.ID]
	return v.Summary.Job && failure.Count == 0 && failure.Call == "" && p.Stuck == ""
}

// factsOfUnusual is a function of its own because its closures move p to the heap as soon as it is called.
func (v *View) factsOfUnusual(p Partition, now time.Time) (all []fact) {
	c := p.Condition
	state := c.State

	add := func(word string, severity Severity, why, do string) *fact {
		all = append(all, fact{
			word: word, severity: severity, verb: "is", why: why,
			do: func(target) []advice.Advice { return Say(do) },
		})

		return &all[len(all)-1]
	}

	addCondition := func(word string, severity Severity, do string) *fact {
		added := add(word, severity, joined(c.Reason, c.Error), do)
		added.state = state

		return added
	}

	addLimit := func(severity Severity) {
		if c.Limit != "" {
			why, do := c.describeLimit()
			add("all keys wait", severity, why, do)
		}
	}

	remedy := func(t target) []advice.Advice { return v.remedy(p, t, now) }

	if len(p.Corrupt) > 0 {
		// [View.corruptionFindings] reports the errors.
		add("CORRUPT", Problem, "", "")
	}

	switch state {
	case Unowned:
		var unowned *fact
		switch {
		case p.Listed != "":
			// The finding about who lists it has the same reason.
			unowned = add(state, Note, "", "")
		case p.isUnread:
			unowned = addCondition(state, Warning, "If it was added after the consumers started, restart them.")
		case p.MovingTo != "":
			unowned = addCondition(state, Problem, "The log of "+p.MovingTo+" shows why.")
		default:
			unowned = addCondition(state, v.unassigned.Severity, "")
			unowned.do = func(target) []advice.Advice { return v.unassigned.Do }
		}

		unowned.heldFor = func(was *row) bool { return was.state == Unowned }
	case Reset:
		addCondition(state, Note, "If that takes long, the log of "+p.MovingTo+" shows why.")
	case Failing:
		// A handler that has asked for a delay works as intended.
		if isDelayed(v.Snapshot, p) {
			addCondition("FAILING", Warning, "").do = remedy
		} else {
			addCondition("FAILING", Problem, "").do = remedy
		}

		addLimit(Problem)
	case Quiet:
		addCondition(state, Warning, "").do = func(t target) []advice.Advice {
			return steps(t.restart(), advice.Text("If it hangs again, find out what its handler waits for."))
		}
	case Unclaimed:
		// It works as intended, and [Group.Notes] counts them.
		add(state, Note, "", "")
	case Overdue:
		addCondition(state, Warning, "Other SDK clients take it over after their expiration interval. Unless its rounds "+
			"are that long, its process hangs or has stopped its Processor: restart it.")
	case Slow:
		if v.isLongPart(p) {
			running := addCondition("running", Note, "")
			running.state = "running"
			running.do = func(t target) []advice.Advice { return steps(letPartRun(), t.restart()) }

			break
		}

		slow := addCondition(state, Warning, "")
		slow.do = v.slowSteps

		// No call is slow, only a key.
		if c.Reason == "" {
			slow.state = ""
		}

		addLimit(Warning)
	case Failed:
		failed := addCondition("FAILED", Problem, "")
		failed.verb = "has"
		failed.do = remedy
	case Finished:
		switch v.Snapshot.Controls.Kind {
		case groups.Job:
			// [Group.Progress] counts them.
			add("done", Note, "", "")
		case groups.Stream:
			finished := add(state, Problem, "finished, so no member handles it, but the group belongs to a stream", "")
			finished.do = func(t target) []advice.Advice {
				return steps(t.orHelp(advice.Run("Its checkpoint is probably a job's. Choose where it continues:",
					"tenure checkpoint reset", t.operands()...).With("--to", "POSITION")))
			}
		default:
			// It was imported, and may be waiting for a job.
			addCondition(state, Note, "")
		}
	case Waiting:
		add(state, Note, "", "")
	case Reserved:
		addCondition("reserved for "+p.ReservedFor, Note, "")
	case Removed:
		addCondition(state, Note, "").do = func(t target) []advice.Advice { return v.removalAdvice(p, t) }
	case Abandoned:
		abandoned := addCondition(state, Note, "")
		abandoned.do = func(t target) []advice.Advice { return abandonedSteps(t.group) }
		abandoned.isOfGroup = true
	}

	// If a condition explains why the partition is stuck, its advice is the better one, and there is only one problem.
	cause := slices.IndexFunc(all, func(f fact) bool { return f.state != "" })
	switch {
	case p.Stuck == "":
	case p.isLost():
		add("STUCK", Problem, "", "")
	case cause >= 0:
		all[cause].severity = Problem
		all[cause].state = "stuck and " + all[cause].state
		add("STUCK", Problem, "", "")
	default:
		add("STUCK", Problem, p.Stuck, "Its owner's log shows whether it restarts, or reads nothing. If it checkpoints "+
			"rarely by design, give the group its own limit: see docs/runbooks/stuck-partition.md.").state = "stuck"
	}

	if p.IsExpiring {
		add("LOSING EVENTS", Problem, "the hub's retention keeps deleting events that are not handled yet",
			"Raise the retention first. Then resume or fix the consumers if they have stopped, or else add more or make "+
				"them faster.").state = "losing events"
	}

	isMoving := p.MovingTo != "" && state != Reset && state != Waiting
	if isMoving {
		moving := add("moving to "+p.MovingTo, Warning, "", "")
		moving.heldFor = func(was *row) bool { return was.movingTo == p.MovingTo }
		moving.do = func(t target) []advice.Advice {
			return steps(t.orHelp(advice.Run("It moves when its handler has finished, or at the latest after the drain "+
				"timeout (25s by default). To move it immediately, and repeat its work since the last checkpoint:",
				"tenure partition release", t.operands()...).With("--force")))
		}

		if p.OwnerID != "" {
			moving.why = "moving from " + p.OwnerID + " to " + p.MovingTo + ", and not released yet"
		}
	}

	if p.Listed != "" {
		disputed := add(notListed, Warning, p.Listed,
			"Start all members with the same partitions. Those that only some members list move only among these.")

		// Members do not notice a new partition at the same time, so their lists differ for a while.
		disputed.heldFor = func(was *row) bool { return was.listed != "" }
	}

	for _, control := range p.Controls {
		word := control.state()

		// There may be many, and they matter only for the next move.
		if control.Kind == groups.Exclude {
			word = ""
		}

		switch {
		case control.Lost:
			lost := add("LOST", Problem, "paused, because etcd has lost its data", "")
			lost.do = func(t target) []advice.Advice { return lossSteps(t.group) }
			lost.isOfGroup = true
		case control.Kind == groups.Pause && c.Paused:
			// The finding above has the reason.
			add(word, Note, "", "")
		case control.Kind == groups.Pause:
			paused := add(word, Note, control.Words(now), "")
			paused.do = func(t target) []advice.Advice { return steps(t.resume()) }
			paused.isPause = true
		default:
			add(word, Note, control.Words(now), "")
		}
	}

	if p.IsBusy() {
		add(fmt.Sprintf("%.1f× a member's share", p.Load.Share), Note,
			fmt.Sprintf("busy: it has %.1f times a member's share of the load", p.Load.Share),
			"More partitions or better distributed keys would help; more members would not.")
	}

	return all
}
