// Package advice defines the next step that an error or a finding suggests: a text and a command.
package advice

import (
	"regexp"
	"strings"
)

// Advice is one next step for an operator.
type Advice struct {
	// Text is one or more sentences. It contains no command. If there is one, Text introduces it and ends with a colon.
	Text string `json:"text"`

	// Command is a command line for a POSIX shell, or empty. Screens print it on a line of its own, to be pasted.
	Command string `json:"command,omitempty"`
}

// Text returns advice without a command.
func Text(text string) Advice { return Advice{Text: text} }

// Run returns the advice to run a command, such as "tenure partition list". It quotes and appends the arguments.
func Run(text, command string, arguments ...string) Advice {
	for _, argument := range arguments {
		command += " " + Quoted(argument)
	}

	return Advice{Text: text, Command: command}
}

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
