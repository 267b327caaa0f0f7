package simulation

import (
	"fmt"
	"runtime"
	"strings"
	"time"
)

// This file has what rules are made of. A rule states a precondition, and then calls expectf on its subject:
//
//	if e.due > 0 {
//		c.expectf(c.began >= e.due || w.excuses(limitRetries, isBeyond), "it gets %v early", e)
//	}
//
// Each call of expectf counts as arming the rule. An excuse comes last, so that it counts only if it was needed.

func (g *group) expectf(holds bool, format string, args ...any) { g.w.judge(g, holds, format, args) }

func (p *partition) expectf(holds bool, format string, args ...any) {
	p.group.w.judge(p, holds, format, args)
}

func (m *member) expectf(holds bool, format string, args ...any) {
	m.group.w.judge(m, holds, format, args)
}

func (c *call) expectf(holds bool, format string, args ...any) {
	c.world().judge(c, holds, format, args)
}

// judge counts a check by the rule that has called expectf. A violation ends the run, unless it is a known failure
// after which the model is still right.
func (w *world) judge(subject any, holds bool, format string, args []any) {
	rule := w.callingRule()
	w.result.Armed[rule]++
	if holds {
		return
	}

	found := &violation{Rule: rule, Text: fmt.Sprintf("%v: ", subject) + fmt.Sprintf(format, args...)}
	if known := findKnownFailure(rule, subject); known == nil {
		w.result.Violation = found
	} else {
		w.tracef("KNOWN FAILURE %s: %s", known.name, found.Text)
		w.result.Known[known.name]++
		if !known.endsRun {
			return
		}
	}

	w.tracef("VIOLATION of %s: %s", found.Rule, found.Text)
	for _, g := range w.groups {
		w.tracef("%v", g)
	}

	w.result.Took = w.now()
	w.end(w.result)
}

// callingRule returns the name of the function that has called expectf.
func (w *world) callingRule() string {
	var caller [1]uintptr
	runtime.Callers(4, caller[:])

	if w.rules[caller] == "" {
		frame, _ := runtime.CallersFrames([]uintptr{caller[0]}).Next()
		w.rules[caller] = frame.Function[strings.LastIndex(frame.Function, ".")+1:]
	}

	return w.rules[caller]
}

// excuses returns applies, and counts the limit if that is true.
func (w *world) excuses(by limit, applies bool) bool {
	if applies {
		w.result.Excused[by.name]++
	}

	return applies
}

// isQuiet reports whether deadlines are checked now: etcd and the network work, and since the last tick no step has
// begun or ended, no process has come or gone, and no control has changed. Calls may well be failing.
func (w *world) isQuiet() bool { return w.now() > w.stirredUntil+tick && w.reachesEtcd(w.now()) }

// stir ends a quiet period, and so restarts the clocks of all deadlines. The next one begins after the given time.
func (w *world) stir(length time.Duration) { w.stirredUntil = max(w.stirredUntil, w.now()+length) }

// condition identifies a call of [world.within].
type condition struct {
	caller  [1]uintptr
	subject any
}

type sighting struct{ first, latest time.Duration }

// within returns false once it has been called for a subject at each tick for longer than limit, without isDone.
func (w *world) within(limit time.Duration, subject any, isDone bool) bool {
	if isDone {
		return true
	}

	key := condition{subject: subject}
	runtime.Callers(2, key.caller[:])

	seen := w.since[key]
	if seen == nil || w.now()-seen.latest > tick {
		seen = &sighting{first: w.now()}
		w.since[key] = seen
	}

	seen.latest = w.now()
	return w.now()-seen.first <= limit
}
