package inspect

import (
	"strconv"
	"strings"
	"time"

	"github.com/charmbracelet/x/ansi"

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

// WatchGroup returns the advice to watch a group over time.
func WatchGroup(group string) advice.Advice {
	return advice.Run("To watch the group over time:", "tenure top", group)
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

	// detailed means that the reader already sees the partitions' details, and needs no pointer to them.
	detailed bool
}

// operands returns the arguments GROUP PARTITION... of a command.
func (t target) operands() []string { return append([]string{t.group}, t.ids...) }

// restart returns the advice to restart hung handlers. A graceful release would wait for them, and needs another
// member.
func (t target) restart() advice.Advice {
	return advice.Run("If it hangs, restart it, which discards its work since the last checkpoint:",
		"tenure partition release", t.operands()...).With("--force")
}

// remedy returns what to do about partitions in a failing state.
func (c Condition) remedy(t target, isExpiring bool, now time.Time) []advice.Advice {
	safe := "No failing event is lost. "
	if isExpiring {
		safe = ""
	}

	var all []advice.Advice
	switch {
	case c.State == Failed:
		all = steps(advice.Run("Retry after a fix, and run the job again if it has ended:", "tenure partition retry",
			t.operands()...))
	case c.Paused:
		all = steps(advice.Run("Its owner has paused it. Events may be missed or applied twice unless you have done what "+
			"the reason says. Then:", "tenure partition resume", t.operands()...))
	case c.Hung:
		all = Say(safe + "It is not retried until that call returns. Restart " + c.FailedOn + ", as a liveness probe " +
			"does after a minute, and make the handler respect its context.")
	case c.RetryAt.IsZero():
		all = steps(advice.Run(safe+"To retry immediately:", "tenure partition retry", t.operands()...))
	case c.RetryAt.Sub(now) >= time.Second:
		all = steps(advice.Run(safe+"Its handler has asked for a delay, so the next retry is in "+span(c.RetryAt.Sub(now))+
			". If that delay is wrong:", "tenure partition retry", t.operands()...))
	default:
		// The record is not rewritten for each short delay, so another one may be pending.
		all = Say(safe + "It is retried after the delay that its handler asks for.")
	}

	if c.Output != "" && !t.detailed {
		all = append(all, ShowError(t.group, t.ids[0]))
	}

	// A worker or a plain handler does not report which event fails.
	if c.Event == nil && c.State == Failing && t.detailed {
		all = append(all, advice.Help("If an event can never be handled, see:", "tenure event skip"))
	}

	// A skip would not end a hung call.
	if c.Event != nil && !c.Hung {
		all = append(all, advice.Run("If the event can never be handled, skip it:", "tenure event skip",
			t.group, t.ids[0], strconv.FormatInt(*c.Event, 10)))
	}

	return all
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
	line := ""
	for i, word := range words {
		switch {
		case i == 0:
			line = margin + "  " + word
		case p.Width == 0, ansi.StringWidth(line+" "+word+continued) <= p.Width:
			line += " " + word
		default:
			_, _ = p.WriteString(line + continued + "\n")
			line = margin + "    " + word
		}
	}

	if line != "" {
		_, _ = p.WriteString(line + "\n")
	}
}
