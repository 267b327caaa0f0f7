package cli

import (
	"context"
	"io"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
	"github.com/tenure-go/tenure/internal/record"
)

// completeLimit is how long completion waits for etcd.
const completeLimit = 3 * time.Second

// maxRecorded is how many keys of each kind completion reads in a large group, to find partitions that its list lacks.
const maxRecorded = 1000

// completable matches the names that completion offers. They come from etcd, and a shell may expand them, or insert
// them without quotes. So they have no shell syntax except that of Event Hubs' "$Default", and cannot be taken for a
// flag.
var completable = regexp.MustCompile(`^[\pL\pN_@%+,./][\pL\pM\pN_@%+=:,./-]*(?:/\$(?i:default))?$`)

// complete returns the possible values of a command's next argument. There are none if etcd does not respond.
func (a *App) complete(
	command *cobra.Command, args []string, word string, next Argument,
) (offered []string, directive cobra.ShellCompDirective) {
	if next.isPath {
		return nil, cobra.ShellCompDirectiveDefault
	}

	const directiveNone = cobra.ShellCompDirectiveNoFileComp

	// The shell would show messages in the middle of the command line.
	stderr := a.Stderr
	a.Stderr = io.Discard
	defer func() { a.Stderr = stderr }()

	if next.values == nil || a.prepare(command) != nil {
		return nil, directiveNone
	}

	a.Log = zap.NewNop()
	ctx, cancel := context.WithTimeout(command.Context(), completeLimit)
	defer cancel()

	_ = a.WithReader(ctx, func(store *groups.Store) (err error) {
		offered, err = next.values(completion{ctx: ctx, store: store, args: args, word: word})
		return err
	})

	isOmitted := func(name string) bool {
		return slices.Contains(args[min(1, len(args)):], name) || !completable.MatchString(name)
	}

	return slices.DeleteFunc(offered, isOmitted), directiveNone | cobra.ShellCompDirectiveKeepOrder
}

// completion is a shell's request for the values of an argument.
type completion struct {
	ctx   context.Context
	store *groups.Store
	args  []string // the earlier arguments
	word  string   // what the user has typed of this one
}

func (c completion) groups() ([]string, error) {
	all, err := admin.ListNames(c.ctx, c.store)
	return lists.Map(all, tenure.Group.String), err
}

func (c completion) members() ([]string, error) { return c.fromGroup(inspect.MemberNames) }

func (c completion) partitions() ([]string, error) {
	return c.fromGroup(func(s *groups.Snapshot) []string {
		if s.Only == nil {
			return inspect.PartitionNames(s)
		}

		// If etcd is too slow for this, the list is still worth offering.
		recorded, _ := admin.PartitionsWithPrefix(c.ctx, c.store, s.Group, c.word, maxRecorded)

		// A shell takes seconds to filter 100,000 names itself.
		all := lists.Filter(slices.Concat(s.Controls.Partitions, s.Abandoned().Partitions, recorded),
			func(id string) bool { return strings.HasPrefix(id, c.word) })
		slices.Sort(all)

		return slices.Compact(all)
	})
}

// fromGroup returns names in the group of the first argument, as it is spelled and case-folded.
func (c completion) fromGroup(names func(*groups.Snapshot) []string) (all []string, _ error) {
	exact, err := tenure.ParseGroup(c.args[0])
	if err != nil {
		return nil, err
	}

	for _, group := range slices.Compact([]tenure.Group{exact, record.FoldGroup(exact)}) {
		s, err := c.read(group)
		if err != nil {
			return all, err
		}

		all = append(all, names(s)...)
	}

	return all, nil
}

// read returns a snapshot of a group. If that is large, there is time only for its list and its members.
func (c completion) read(group tenure.Group) (*groups.Snapshot, error) {
	isLarge, err := admin.IsLarge(c.ctx, c.store, group)
	if err != nil {
		return nil, err
	}

	if isLarge {
		s, err := admin.Read(c.ctx, c.store, group, &admin.WatchOptions{Only: []string{}})
		if err != nil || s.Controls.Partitions != nil {
			return s, err
		}
	}

	return admin.Read(c.ctx, c.store, group, &admin.WatchOptions{Checkpoints: true})
}
