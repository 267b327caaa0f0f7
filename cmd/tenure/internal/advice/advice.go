// Package advice defines the next step that an error or a finding suggests: a text and a command.
//
// TestAdvice_CommandsWork in cmd/tenure runs every command, and fails for a call of [Run] that it has no case for.
package advice

import (
	"regexp"
	"slices"
	"strings"

	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
)

// Advice is one next step for an operator.
type Advice struct {
	// Text is one or more sentences. It contains no command. If there is one, Text introduces it and ends with a colon.
	Text string `json:"text"`

	// Command is a command line for a POSIX shell, or empty. Screens print it on a line of its own, to be pasted.
	Command string `json:"command,omitempty"`

	// The quoted words of Command. Flags are added to head. tail is empty, or begins with "--".
	head, tail []string

	connects bool // the command is tenure's, and uses etcd
}

// Text returns advice without a command.
func Text(text string) Advice { return Advice{Text: text} }

// Run returns the advice to run a command, such as "tenure partition list". It quotes and appends the operands, which
// may begin with a dash. To add flags, use [Advice.With].
func Run(text, command string, operands ...string) Advice {
	a := Advice{Text: text, head: strings.Fields(command), connects: strings.HasPrefix(command, "tenure ")}

	looksLikeFlag := func(operand string) bool { return strings.HasPrefix(operand, "-") }
	if slices.ContainsFunc(operands, looksLikeFlag) {
		a.tail = append([]string{"--"}, lists.Map(operands, Quoted)...)
		return a.With()
	}

	return a.With(operands...)
}

// Help returns the advice to read the help of a command, such as "tenure peek".
func Help(text, command string) Advice {
	return Advice{Text: text, head: strings.Fields(command)}.With("--help")
}

// With returns the advice with flags and their values added to its command. It quotes them.
func (a Advice) With(flags ...string) Advice {
	a.head = slices.Concat(a.head, lists.Map(flags, Quoted))
	a.Command = strings.Join(a.Words(), " ")

	return a
}

// Connected is [Advice.With] for the flags that select an etcd. It adds them only to commands of tenure that use etcd.
func (a Advice) Connected(flags []string) Advice {
	if !a.connects {
		return a
	}

	return a.With(flags...)
}

// Words returns the words of the command, quoted. A line may be continued between any two of them.
func (a Advice) Words() []string { return slices.Concat(a.head, a.tail) }

// String returns the text, followed by the command on an indented line.
func (a Advice) String() string {
	if a.Command == "" {
		return a.Text
	}

	return a.Text + "\n  " + a.Command
}

var shellSafe = regexp.MustCompile(`^[\w@%+=:,./-]+$`)

// Quoted quotes a name for the shell if necessary. Without quotes, a shell would expand $default.
func Quoted(name string) string {
	if shellSafe.MatchString(name) {
		return name
	}

	return "'" + strings.ReplaceAll(name, "'", `'\''`) + "'"
}
