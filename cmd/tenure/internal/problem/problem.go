// Package problem defines the errors that commands print. Each describes what is wrong and how to fix it.
package problem

import (
	"errors"
	"strings"

	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
)

// Kind is the cause of a problem. It is also the exit status of the command.
type Kind int

const (
	// Failure is any other problem. It is the default.
	Failure Kind = 1
	// Usage is an invalid flag, argument or environment variable.
	Usage Kind = 2
	// Etcd is a problem with etcd or the connection to it.
	Etcd Kind = 3
	// EventHubs is a problem with an event hub or the connection to it.
	EventHubs Kind = 4
	// Job is a job with parts that have failed permanently.
	Job Kind = 5
	// NotExecutable is a program that "tenure run" or "tenure serve" cannot execute. Shells use the same status.
	NotExecutable Kind = 126
	// NotFound is a program that "tenure run" or "tenure serve" cannot find. Shells use the same status.
	NotFound Kind = 127
)

// Error is a problem that the user can fix.
type Error struct {
	Kind Kind

	// What describes the problem and names the flag that causes it. It must not contain secrets.
	What string

	// Do describes how to fix it. It may be empty.
	Do advice.Advice

	// More holds the steps that follow Do.
	More []advice.Advice

	// Err is the underlying error. Leave it nil if it adds nothing to What.
	Err error
}

// Steps returns Do, unless it is empty, and More.
func (e *Error) Steps() []advice.Advice {
	if e.Do.Text == "" {
		return e.More
	}

	return append([]advice.Advice{e.Do}, e.More...)
}

func (e *Error) Error() string {
	message := e.What
	if e.Err != nil {
		message += ": " + e.Err.Error()
	}

	return message + linesOf(e.Steps())
}

// linesOf returns the lines that follow a message.
func linesOf(steps []advice.Advice) string {
	var lines strings.Builder
	for _, step := range steps {
		lines.WriteString("\n" + step.String())
	}

	return strings.ReplaceAll(lines.String(), "\n", "\n  ")
}

// Describe returns the text of err, after complete has added the caller's flags to each advised command.
func Describe(err error, complete func(advice.Advice) advice.Advice) string {
	// An error that wraps a problem has already copied the problem's text, so we can only replace it there.
	all := problemsIn(err)
	pairs := make([]string, 0, 2*len(all))
	for _, e := range all {
		message := strings.TrimSuffix(e.Error(), linesOf(e.Steps()))
		pairs = append(pairs, e.Error(), message+linesOf(lists.Map(e.Steps(), complete)))
	}

	return strings.NewReplacer(pairs...).Replace(err.Error())
}

// problemsIn returns the outermost problems in err's tree.
func problemsIn(err error) (all []*Error) {
	switch e := err.(type) { //nolint:errorlint // errors.As would find only the first.
	case *Error:
		all = append(all, e)
	case interface{ Unwrap() error }:
		all = problemsIn(e.Unwrap())
	case interface{ Unwrap() []error }:
		for _, joined := range e.Unwrap() {
			all = append(all, problemsIn(joined)...)
		}
	}

	return all
}

func (e *Error) Unwrap() error { return e.Err }

// KindOf returns the kind of the first [Error] in err's tree, or Failure if there is none.
func KindOf(err error) Kind {
	if e, ok := errors.AsType[*Error](err); ok {
		return max(e.Kind, Failure)
	}

	return Failure
}

// InEtcd returns an error of kind Etcd.
func InEtcd(what, do string) *Error { return &Error{Kind: Etcd, What: what, Do: advice.Text(do)} }

// Misuse returns an error of kind Usage, whose advice has no command.
func Misuse(what, do string) error { return MisuseWith(what, advice.Text(do)) }

// MisuseWith returns an error of kind Usage.
func MisuseWith(what string, do advice.Advice) error { return &Error{Kind: Usage, What: what, Do: do} }
