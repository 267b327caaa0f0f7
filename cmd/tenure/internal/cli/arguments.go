package cli

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
)

// Argument is a positional argument of a command.
type Argument struct {
	name       string
	isOptional bool
	isRepeated bool

	// A shell completes the argument with paths, or with what values returns. values may be nil.
	isPath bool
	values func(completion) ([]string, error)
}

// GroupArgument returns the argument GROUP, which completes to the groups in etcd.
func GroupArgument() Argument { return Argument{name: "GROUP", values: completion.groups} }

// PartitionArgument returns the argument PARTITION, which completes to the partitions of the preceding GROUP.
func PartitionArgument() Argument { return Argument{name: "PARTITION", values: completion.partitions} }

// MemberArgument returns the argument MEMBER, which completes to the members of the preceding GROUP.
func MemberArgument() Argument { return Argument{name: "MEMBER", values: completion.members} }

// PathArgument returns an argument that the shell completes with file names.
func PathArgument(name string) Argument { return Argument{name: name, isPath: true} }

// TextArgument returns an argument that the shell does not complete.
func TextArgument(name string) Argument { return Argument{name: name} }

// Optional returns a copy that may be omitted. Only optional arguments may follow it.
func (a Argument) Optional() Argument {
	a.isOptional = true
	return a
}

// Repeated returns a copy that may be given several times. It must be the last argument.
func (a Argument) Repeated() Argument {
	a.isRepeated = true
	return a
}

// String returns the argument as a usage line shows it, such as [PARTITION...].
func (a Argument) String() string {
	text := a.name
	if a.isRepeated {
		text += "..."
	}

	if a.isOptional {
		text = "[" + text + "]"
	}

	return text
}

// signature is the arguments of a command.
type signature []Argument

func (s signature) String() string { return strings.Join(lists.Map(s, Argument.String), " ") }

// at returns the argument at an index, or the zero value if the command does not take so many.
func (s signature) at(index int) Argument {
	for i, declared := range s {
		if i == index || declared.isRepeated {
			return declared
		}
	}

	return Argument{}
}

// Takes declares a command's arguments, for its usage line, for validation and for shell completion. It returns the
// command.
func (a *App) Takes(command *cobra.Command, arguments ...Argument) *cobra.Command {
	s := signature(arguments)

	// The arguments go between the name and the required flags.
	command.Use = strings.Replace(command.Use, command.Name(), command.Name()+" "+s.String(), 1)
	command.Args = s.check
	command.ValidArgsFunction = func(_ *cobra.Command, args []string, word string) ([]string, cobra.ShellCompDirective) {
		return a.complete(command, args, word, s.at(len(args)))
	}

	return command
}

// TakesWith declares the arguments that replace those of [App.Takes] if a boolean flag is set. It returns the command.
func (a *App) TakesWith(command *cobra.Command, flag string, arguments ...Argument) *cobra.Command {
	s := signature(arguments)
	check := command.Args
	complete := command.ValidArgsFunction

	isSet := func() bool {
		value, _ := command.Flags().GetBool(flag)
		return value
	}

	command.Args = func(_ *cobra.Command, args []string) error {
		if isSet() {
			return s.checkAs(command.CommandPath()+" --"+flag, command, args)
		}

		return check(command, args)
	}

	command.ValidArgsFunction = func(_ *cobra.Command, args []string, word string) ([]string, cobra.ShellCompDirective) {
		if isSet() {
			return a.complete(command, args, word, s.at(len(args)))
		}

		return complete(command, args, word)
	}

	return command
}

// RejectUndeclared makes the commands that have not declared any arguments reject them. cobra would ignore them.
func RejectUndeclared(commands []*cobra.Command) {
	for _, command := range commands {
		if command.Args == nil {
			command.Args = signature{}.check
			command.ValidArgsFunction = cobra.NoFileCompletions
		}

		RejectUndeclared(command.Commands())
	}
}

// check returns an error if there are too few or too many arguments.
func (s signature) check(command *cobra.Command, args []string) error {
	return s.checkAs(command.CommandPath(), command, args)
}

// checkAs is check for a form of the command, which the error calls by this name.
func (s signature) checkAs(name string, command *cobra.Command, args []string) error {
	required := lists.Filter(s, func(declared Argument) bool { return !declared.isOptional })
	tooMany := len(args) > 0 && s.at(len(args)-1).name == ""
	if len(args) >= len(required) && !tooMany {
		return nil
	}

	what := fmt.Sprintf("%s takes %s, but got %s", name, cmp.Or(s.String(), "no arguments"),
		screen.Count(len(args), "argument", "arguments"))
	misuse := &problem.Error{Kind: problem.Usage, What: what, Do: SeeHelp(command)}
	if len(args) == 0 && s[0].name == "GROUP" {
		misuse.More = []advice.Advice{inspect.ListGroups()}
	}

	return misuse
}
