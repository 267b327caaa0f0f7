package inspect

import (
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/charmbracelet/x/ansi"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
)

// ListGroups returns the advice to list the groups.
func ListGroups() advice.Advice { return advice.Run("To list the groups:", "tenure group list") }

// ListMembers returns the advice to list a group's members.
func ListMembers(group string) advice.Advice {
	return advice.Run("To list the members:", "tenure member list", group)
}

// ListPartitions returns the advice to list a group's partitions.
func ListPartitions(group string) advice.Advice {
	return advice.Run("To list the partitions:", "tenure partition list", group)
}

// watchGroup returns the advice to watch a group over time.
func watchGroup(group string) advice.Advice {
	return advice.Run("To watch the group over time:", "tenure top", group)
}

// askHub returns the advice to read the lags of a group from its event hub.
func askHub(group tenure.Group) advice.Advice {
	return advice.Run("Lag: unknown. To ask the event hub:", "tenure partition list", Readable(group.String())).
		With("--source", "eventhubs")
}

// ShowError returns the advice to read the error of a partition.
func ShowError(group, partition string) advice.Advice {
	return advice.Run("For the full error:", "tenure partition show", group, partition)
}

// EtcdStatus returns the advice to look at etcd's nodes.
func EtcdStatus() advice.Advice {
	return advice.Run("To see the state of etcd's nodes:", "etcdctl endpoint status --cluster")
}

func runDoctor() advice.Advice { return advice.Run("For details:", "tenure doctor") }

// letPartRun returns the advice for a part of a job that has run for long without a checkpoint.
func letPartRun() advice.Advice {
	return advice.Text("If parts take that long, let it run. With checkpoints, it would show its progress, and would " +
		"not start over after an interruption.")
}

// Say returns the advice of a finding that has only a text, or none.
func Say(text string) []advice.Advice {
	if text == "" {
		return nil
	}

	return []advice.Advice{advice.Text(text)}
}

// steps returns its arguments, in the order in which an operator should consider them.
func steps(all ...advice.Advice) []advice.Advice { return all }

// target is what a finding about partitions refers to.
type target struct {
	group string
	ids   []string // at least one

	// isPartial means that the finding is about more partitions than ids, too many for a command line.
	isPartial bool

	// detailed means that the reader already sees the partitions' details, and needs no pointer to them.
	detailed bool
}

// operands returns the arguments GROUP PARTITION... of a command.
func (t target) operands() []string { return append([]string{t.group}, t.ids...) }

// orHelp returns a step whose command has the target's operands. If they are only some of the partitions, the command
// would succeed and leave the others as they are, so the step points to its help instead.
func (t target) orHelp(step advice.Advice) advice.Advice {
	if t.isPartial {
		return step.AsHelp("too many partitions to name here")
	}

	return step
}

// restart returns the advice to restart hung handlers. A graceful release would wait for them, and needs another
// member.
func (t target) restart() advice.Advice {
	return t.orHelp(advice.Run("If it hangs, restart it, which discards its work since the last checkpoint:",
		"tenure partition release", t.operands()...).With("--force"))
}

// resume returns the advice for partitions that an operator has paused.
func (t target) resume() advice.Advice {
	return t.orHelp(advice.Run("To end the pause:", "tenure partition resume", t.operands()...))
}

// allowSkips returns the advice for partitions that have skipped as many events in a row as they may.
func (t target) allowSkips() advice.Advice {
	return t.orHelp(advice.Run("Skipping has stopped, in case the release is broken. If it is, roll it back. If the "+
		"events are to blame, allow more skips:", "tenure partition retry", t.operands()...).With("--allow-skips", "100"))
}

// slowSteps returns what to do about partitions that are [Slow].
func (v *View) slowSteps(t target) []advice.Advice {
	all := steps(t.restart(), advice.Text("It may wait for a lock, for a connection from an exhausted pool, or for "+
		"the reader of its output; its owner's log says more. Except for the last, a stall limit (--stall-limit, or "+
		"Options.StallLimit in Go) cancels such a call automatically."))

	if v.Summary.Job {
		return append(all, letPartRun())
	}

	return all
}

// remedy returns what to do about partitions in a failing state, of which p is an example.
func (v *View) remedy(p Partition, t target, now time.Time) []advice.Advice {
	c := p.Condition
	all := steps(p.retryStep(t, now))

	// A plain retry would change nothing, and after a skip by hand, the next bad event would block the partition again.
	isAtSkipLimit := c.State == Failing && !c.Paused && !c.Hung && v.Snapshot.Failures[p.ID].IsAtSkipLimit()
	if isAtSkipLimit {
		all = steps(t.allowSkips())
	}

	if c.Output != "" && !t.detailed {
		all = append(all, ShowError(t.group, t.ids[0]))
	}

	// A worker or a plain handler does not report which event fails. If it has no checkpoint, it may have no events.
	mayHaveEvents := v.Snapshot.Members[c.FailedOn].Consumer || p.Checkpoint != nil
	failsAtUnknownEvent := c.State == Failing && c.Event == nil && mayHaveEvents
	if failsAtUnknownEvent && t.detailed && !isAtSkipLimit {
		all = append(all, advice.Help("If an event can never be handled, see:", "tenure event skip"))
	}

	// A skip would not end a hung call.
	if c.Event != nil && !c.Hung && !isAtSkipLimit {
		scope := ""
		if len(t.ids) > 1 {
			scope = ", in one partition at a time"
		}

		all = append(all, advice.Run("If the event can never be handled, skip it"+scope+":", "tenure event skip",
			t.group, t.ids[0], strconv.FormatInt(*c.Event, 10)))
	}

	return all
}

// retryStep returns when partitions that fail like p are retried, or how to retry them.
func (p Partition) retryStep(t target, now time.Time) advice.Advice {
	c := p.Condition

	// Only a consumer names an event. Other handlers may have none, and decide for themselves what they repeat.
	safe := ""
	if c.Event != nil && !p.IsExpiring {
		safe = "The event is retried, not lost. "
	}

	switch {
	case c.State == Failed:
		return t.orHelp(advice.Run("Retry after a fix, and run the job again if it has ended:", "tenure partition retry",
			t.operands()...))
	case c.Paused:
		return t.orHelp(advice.Run("Its owner has paused it. Events may be missed or applied twice unless you have done "+
			"what the reason says. Then:", "tenure partition resume", t.operands()...))
	case c.Hung:
		return advice.Text("It is not retried until that call returns. Restart " + c.FailedOn + ", as a liveness probe " +
			"does after a minute, and make the handler respect its context.")
	case c.RetryAt.IsZero() && t.isPartial:
		return advice.Text("They are retried automatically, by default with a backoff of up to a minute.")
	case c.RetryAt.IsZero():
		return advice.Run(safe+"To retry immediately:", "tenure partition retry", t.operands()...)
	case c.RetryAt.Sub(now) >= time.Second:
		return t.orHelp(advice.Run(safe+"Its handler has asked for a delay, so the next retry is in "+
			span(c.RetryAt.Sub(now))+". If that delay is wrong:", "tenure partition retry", t.operands()...))
	}

	// The record is not rewritten for each short delay, so another one may be pending.
	return advice.Text(safe + "The next retry follows the delay that its handler asks for.")
}

// Advise adds advice. A command has its own line.
func (p *Page) Advise(indent int, step advice.Advice) {
	p.line(indent, strings.Repeat(" ", indent)+step.Text)
	p.command(indent, step.Connected(p.Connection).Words())
}

// command adds a line with the quoted words of a command, if any. It is continued after a backslash if it does not fit.
func (p *Page) command(indent int, words []string) {
	const continued = ` \`

	margin := strings.Repeat(" ", indent)

	var lines []string
	for i, word := range words {
		last := len(lines) - 1

		switch {
		case i == 0:
			lines = append(lines, margin+"  "+word)
		case p.Width == 0, ansi.StringWidth(lines[last]+" "+word+continued) <= p.Width:
			lines[last] += " " + word
		default:
			lines[last] += continued
			lines = append(lines, margin+"    "+word)
		}
	}

	// A truncated line loses its closing quote or its backslash. If the operator pasted it, the shell would run the next
	// line, which may begin with a partition ID.
	isTooWide := func(line string) bool { return ansi.StringWidth(line) > p.Width }
	if p.MaxCommandLines > 0 && (len(lines) > p.MaxCommandLines || slices.ContainsFunc(lines, isTooWide)) {
		lines = []string{margin + "  (Enlarge the window to see this command: " + nameOf(words) + " …)"}
	}

	for _, line := range lines {
		_, _ = p.WriteString(line + "\n")
	}
}

// commandName matches the first words of a command, as far as they cannot be anything else.
var commandName = regexp.MustCompile(`^[a-z]+( [a-z][a-z-]*\b){0,2}`)

func nameOf(words []string) string { return commandName.FindString(strings.Join(words, " ")) }
