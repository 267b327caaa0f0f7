package simulation

import (
	"context"
	"errors"
	"time"
)

// This file tells from a member's checks whether its errors use attempts. The rules about attempts and skips rely on
// it: to them, an error that must be excused is a transient one.

const (
	passesToRecover = 7

	// excusedFor is ten minutes, less the interval of the checks and their timeout.
	excusedFor = 10*time.Minute - 15*time.Second
)

// trouble is the latest period in which a member may have been unhealthy. It is zero if there was none.
type trouble struct {
	exists   bool
	began    time.Duration // when its first check was called
	failedAt time.Duration // when its latest bad check returned, or 0 if the member may not have counted that as failed
	passes   int           // since then
}

// recordCheck records a check that returns now. ended is the error of its context.
func (m *member) recordCheck(began time.Duration, hasFailed bool, ended error) {
	t := &m.trouble
	if !hasFailed && ended == nil {
		t.passes++
		return
	}

	if !t.exists || t.passes >= passesToRecover {
		t.began = began
	}

	t.exists = true
	t.passes = 0
	t.failedAt = 0

	// A member that is leaving ignores the result.
	if hasFailed && !errors.Is(ended, context.Canceled) {
		t.failedAt = m.process.w.now()
	}
}

// mustExcuse reports whether a call that fails now must use no attempt, because the member is stopping, or knows that
// it is unhealthy. A check that returns in the same instant may come before or after it, so this leaves a margin of one
// check.
func (m *member) mustExcuse(how failure) bool {
	t, now := m.trouble, m.process.w.now()
	isKnown := t.failedAt > 0 && t.failedAt < now && t.passes < passesToRecover-1

	return m.isStopping() || (how != failPermanent && isKnown && now < t.began+excusedFor)
}

func (m *member) isStopping() bool { return m.process.state == processStopping }

// mayExcuse reports whether such a call may use no attempt, because the member is stopping or may be unhealthy.
func (m *member) mayExcuse(how failure) bool {
	if m.isStopping() {
		return true
	}

	if m.options.Check == nil || how == failPermanent {
		return false
	}

	isRecovering := m.trouble.exists && m.trouble.passes <= passesToRecover
	mayFailNow := m.checksRunning > 0 || m.isBroken()

	return m.process.w.excuses(limitUnhealthy, isRecovering || mayFailNow)
}
