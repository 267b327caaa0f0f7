package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
	"github.com/tenure-go/tenure/internal/record"
)

// argument is a positional argument of a command.
type argument struct {
	name       string
	isOptional bool // only optional arguments may follow it
	isRepeated bool // it must be the last one

	// A shell completes the argument with paths, or with what values returns for a group. values may be nil.
	isPath bool
	values func(*groups.Snapshot) []string
}

func groupArgument() argument {
	return argument{name: "GROUP", values: func(s *groups.Snapshot) []string { return []string{s.Group.String()} }}
}

func partitionArgument() argument { return argument{name: "PARTITION", values: inspect.PartitionNames} }

func memberArgument() argument { return argument{name: "MEMBER", values: inspect.MemberNames} }

func pathArgument(name string) argument { return argument{name: name, isPath: true} }

func (a argument) optional() argument {
	a.isOptional = true
	return a
}

func (a argument) repeated() argument {
	a.isRepeated = true
	return a
}

// String returns the argument as a usage line shows it, such as [PARTITION...].
func (a argument) String() string {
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
type signature []argument

func (s signature) String() string { return strings.Join(lists.Map(s, argument.String), " ") }

// at returns the argument at an index, or the zero value if the command does not take so many.
func (s signature) at(index int) argument {
	for i, declared := range s {
		if i == index || declared.isRepeated {
			return declared
		}
	}

	return argument{}
}

// takes declares a command's arguments, for its usage line, for validation and for shell completion. It returns the
// command.
func (a *app) takes(command *cobra.Command, arguments ...argument) *cobra.Command {
	s := signature(arguments)

	// The arguments go between the name and the required flags.
	command.Use = strings.Replace(command.Use, command.Name(), command.Name()+" "+s.String(), 1)
	command.Args = s.check
	command.ValidArgsFunction = func(_ *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
		return a.complete(command, args, s.at(len(args)))
	}

	return command
}

// rejectUndeclared makes the commands that have not declared any arguments reject them. cobra would ignore them.
func rejectUndeclared(commands []*cobra.Command) {
	for _, command := range commands {
		if command.Args == nil {
			command.Args = signature{}.check
			command.ValidArgsFunction = cobra.NoFileCompletions
		}

		rejectUndeclared(command.Commands())
	}
}

// check returns an error if there are too few or too many arguments.
func (s signature) check(command *cobra.Command, args []string) error {
	required := lists.Filter(s, func(declared argument) bool { return !declared.isOptional })
	tooMany := len(args) > 0 && s.at(len(args)-1).name == ""
	if len(args) >= len(required) && !tooMany {
		return nil
	}

	what := fmt.Sprintf("%s takes %s, but got %s", command.CommandPath(), cmp.Or(s.String(), "no arguments"),
		screen.Count(len(args), "argument", "arguments"))
	misuse := &problem.Error{Kind: problem.Usage, What: what, Do: seeHelp(command)}
	if len(args) == 0 && s[0].name == "GROUP" {
		misuse.More = []advice.Advice{inspect.ListGroups()}
	}

	return misuse
}

// completeLimit is how long completion waits for etcd.
const completeLimit = 3 * time.Second

// complete returns the possible values of a command's next argument. There are none if etcd does not respond.
func (a *app) complete(
	command *cobra.Command, args []string, next argument,
) (offered []string, directive cobra.ShellCompDirective) {
	if next.isPath {
		return nil, cobra.ShellCompDirectiveDefault
	}

	const directiveNone = cobra.ShellCompDirectiveNoFileComp

	// The shell would show messages in the middle of the command line.
	stderr := a.stderr
	a.stderr = io.Discard
	defer func() { a.stderr = stderr }()

	if next.values == nil || a.prepare(command) != nil {
		return nil, directiveNone
	}

	a.log = zap.NewNop()
	ctx, cancel := context.WithTimeout(command.Context(), completeLimit)
	defer cancel()

	_ = a.withReader(ctx, func(store *groups.Store) error {
		groups, err := admin.ListGroups(ctx, store)
		for _, s := range groups {
			if len(args) == 0 || sameGroup(args[0], s.Group) {
				offered = append(offered, next.values(s)...)
			}
		}

		return err
	})

	// The shell prints the names as they are, and an escaped one would name something else.
	isOmitted := func(name string) bool {
		return slices.Contains(args[min(1, len(args)):], name) || screen.Printable(name) != name
	}

	return slices.DeleteFunc(offered, isOmitted), directiveNone | cobra.ShellCompDirectiveKeepOrder
}

// sameGroup reports whether text names a group, as it is spelled or case-folded.
func sameGroup(text string, group tenure.Group) bool {
	exact, err := tenure.ParseGroup(text)
	return err == nil && (exact == group || record.FoldGroup(exact) == group)
}

// streamPartitions returns the group's partitions, except those that were removed from the stream.
func streamPartitions(s *groups.Snapshot) []string {
	return lists.Map(lists.Filter(inspect.Partitions(s), func(p inspect.Partition) bool {
		return p.Condition.State != inspect.Removed
	}), func(p inspect.Partition) string { return p.ID })
}

// problems collects all mistakes in a command line, to report them together.
type problems struct {
	given func(flag string) bool
	found []error
}

func (p *problems) addf(format string, values ...any) {
	p.found = append(p.found, fmt.Errorf(format, values...))
}

// wantf adds a problem unless ok.
func (p *problems) wantf(ok bool, format string, values ...any) {
	if !ok {
		p.addf(format, values...)
	}
}

// ttlDefault is the suffix of the usage text of --ttl.
const ttlDefault = " (default: 10s, or longer if etcd has a long election timeout)"

// ttl validates --ttl. Lease TTLs are whole seconds, and 0 selects the default.
func (p *problems) ttl(ttl time.Duration) {
	p.wantf(ttl >= 0 && ttl%time.Second == 0, "--ttl must be whole seconds, such as 2s, not %v", ttl)
}

// only adds a problem for each of the flags that was set, because they would have no effect.
func (p *problems) only(purpose string, flags ...string) {
	for _, flag := range flags {
		p.wantf(!p.given(flag), "--%s is only %s", flag, purpose)
	}
}

// err returns an error with all problems, or nil.
func (p *problems) err() error {
	if len(p.found) == 0 {
		return nil
	}

	list := strings.ReplaceAll(errors.Join(p.found...).Error(), "\n", "\n  ")
	return problem.Misuse("invalid settings:\n  "+list, "")
}
