// Package advice defines the next step that an error or a finding suggests: a text and a command.
//
// The command is separate from the text, because one that a screen has to find in a sentence often cannot be pasted.
// Errors and logs of the libraries still have their commands in prose.
//
// TestAdvice_CommandsWork in cmd/tenure/e2e runs every command, and fails for a call of [Run] that it has no case for.
package advice

import (
	"strings"

	"github.com/tenure-go/tenure/internal/shell"
)

// Advice is one next step for an operator.
type Advice struct {
	// Text is one or more sentences. It contains no command. If there is one, Text introduces it and ends with a colon.
	Text string `json:"text"`

	// Command is a command line for a POSIX shell, or empty. Screens print it on a line of its own, to be pasted.
	Command string `json:"command,omitempty"`

	line     shell.Line
	name     string // of the command, without operands and flags
	connects bool   // the command is tenure's, and uses etcd
}

// Text returns advice without a command.
func Text(text string) Advice { return Advice{Text: text} }

// Run returns the advice to run a command, such as "tenure partition list". It quotes and appends the operands, which
// may begin with a dash. To add flags, use [Advice.With].
func Run(text, command string, operands ...string) Advice {
	a := Advice{
		Text:     text,
		line:     shell.Command(command, operands...),
		name:     command,
		connects: strings.HasPrefix(command, "tenure "),
	}

	return a.With()
}

// Help returns the advice to read the help of a command, such as "tenure peek".
func Help(text, command string) Advice {
	return Advice{Text: text, line: shell.Command(command)}.With("--help")
}

// AsHelp turns the advice to run a command into the advice to read its help. The text gains the reason.
func (a Advice) AsHelp(reason string) Advice {
	return Help(strings.TrimSuffix(a.Text, ":")+" ("+reason+"):", a.name)
}

// With returns the advice with flags and their values added to its command. It quotes them.
func (a Advice) With(flags ...string) Advice {
	a.line = a.line.With(flags...)
	a.Command = a.line.String()

	return a
}

// Connected is [Advice.With] for the flags that select an etcd. It adds them only to commands of tenure that use etcd.
func (a Advice) Connected(flags []string) Advice {
	if !a.connects {
		return a
	}

	return a.With(flags...)
}

// Name returns the command that was passed to [Run], without operands and flags. It is empty for other advice.
func (a Advice) Name() string { return a.name }

// Words returns the words of the command, quoted. A line may be continued between any two of them.
func (a Advice) Words() []string { return a.line.Words() }

// String returns the text, followed by the command on an indented line.
func (a Advice) String() string {
	if a.Command == "" {
		return a.Text
	}

	return a.Text + "\n  " + a.Command
}
