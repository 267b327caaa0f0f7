package monitor

import (
	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
	"github.com/tenure-go/tenure/internal/shell"
)

// This file makes each advised command name a prefix that is not the default. Otherwise, pasting one would change a
// group of the same name under the operator's own prefix.
//
// The texts of owners are completed as they come from etcd, so that every finding, change and row that quotes one has
// the prefix too.

// completeTexts returns a snapshot with the flags in the commands that its owners advise.
func (g *Groups) completeTexts(s *groups.Snapshot) *groups.Snapshot {
	if len(g.Flags) == 0 {
		return s
	}

	completeControls := func(controls map[string]groups.Control) map[string]groups.Control {
		return mapValues(controls, func(c groups.Control) groups.Control {
			// An operator's reason may name any environment.
			if !c.ByOperator() {
				c.Reason = shell.Complete(c.Reason, g.Flags)
			}

			c.Error = shell.Complete(c.Error, g.Flags)

			return c
		})
	}

	complete := *s
	complete.Controls.Paused = completeControls(s.Controls.Paused)
	complete.Controls.Finished = completeControls(s.Controls.Finished)
	complete.Controls.Excluded = mapValues(s.Controls.Excluded, completeControls)
	complete.Failures = mapValues(s.Failures, func(f groups.Failure) groups.Failure {
		f.Error = shell.Complete(f.Error, g.Flags)
		return f
	})

	return &complete
}

// completeMoves is [Groups.completeTexts] for a partition's history.
func (g *Groups) completeMoves(moves []admin.Move) []admin.Move {
	return lists.Map(moves, func(m admin.Move) admin.Move {
		m.Reason = shell.Complete(m.Reason, g.Flags)
		m.Error = shell.Complete(m.Error, g.Flags)

		return m
	})
}

// completeSteps returns the page's own advice with the flags.
func (g *Groups) completeSteps(steps []advice.Advice) []advice.Advice {
	return lists.Map(steps, func(step advice.Advice) advice.Advice { return step.Connected(g.Flags) })
}
