package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/user"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/control"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/internal/groups"
)

// operatorFlags are the flags of commands that control members or partitions.
type operatorFlags struct {
	reason  string
	lasts   time.Duration
	timeout time.Duration
	to      string
	force   bool

	sets  bool   // the command sets a control, which takes --reason and --for
	until string // what --timeout waits for; "" if the command does not wait
	doing string // the verb in progress messages
	late  string // advice to print after a timeout
}

func (f *operatorFlags) define(command *cobra.Command) {
	flags := command.Flags()
	if f.sets {
		flags.StringVar(&f.reason, "reason", "", "reason to record; other commands display it")
		flags.DurationVar(&f.lasts, "for", 0, "undo this automatically after this long; 0 means never")
	}

	if f.until != "" {
		flags.DurationVar(&f.timeout, "timeout", 2*time.Minute, "how long to wait until "+f.until+"; 0 does not wait")
	}

	command.PreRunE = f.check
}

func (f *operatorFlags) check(*cobra.Command, []string) error {
	var p problems
	p.wantf(f.lasts == 0 || f.lasts >= time.Second, "--for must be at least 1s, not %v", f.lasts)
	p.wantf(f.timeout >= 0, "--timeout must be at least 0, not %v", f.timeout)
	return p.err()
}

// operator returns user@host, which is recorded with each change.
func operator() string {
	name := "unknown"
	if u, err := user.Current(); err == nil {
		name = u.Username
	}

	if host, err := os.Hostname(); err == nil {
		name += "@" + host
	}

	return name
}

// operation is a command that controls members or partitions.
type operation struct {
	*groupScope

	flags  *operatorFlags
	action string // the command's name
	what   string // "member" or "partition"
}

// operatorCommand returns a command that controls members or partitions.
func (a *app) operatorCommand(
	f *operatorFlags, command *cobra.Command, work func(s *operation, names []string) error,
) *cobra.Command {
	f.define(command)
	command.RunE = func(command *cobra.Command, args []string) error {
		return a.withGroup(command.Context(), args[0], func(s *groupScope) error {
			what := strings.ToLower(nextArgument(command, 1))
			op := &operation{groupScope: s, flags: f, action: command.Name(), what: what}

			return work(op, slices.Compact(args[1:]))
		})
	}

	return command
}

// apply makes the change that the command is named after. now is the state that the operator saw.
func (s *operation) apply(now *groups.Snapshot, names []string) error {
	change := control.Change{
		Action: s.action, Names: names, Force: s.flags.force,
		Control: groups.Control{Reason: s.flags.reason, SetBy: operator(), OwnerID: s.flags.to},
	}

	if s.flags.lasts > 0 {
		change.ExpiresAt = time.Now().Add(s.flags.lasts)
	}

	return change.Apply(s.bounded, s.store, now)
}

// change applies the change, waits until left matches no partition, and prints result for each name. A command that
// removes controls prints otherwise instead for the members or partitions that had none.
func (s *operation) change(names []string, left remaining, result, otherwise string) error {
	before := s.mirror.Snapshot()
	if err := s.apply(before, names); err != nil {
		return err
	}

	if err := s.await(names, left); err != nil {
		return err
	}

	return s.sayEach(names, func(name string) string {
		if otherwise == "" || before.Controls.Has(name, control.Kinds(s.action)...) {
			return result
		}

		return otherwise
	})
}

// remaining reports whether a change has yet to take effect for a partition, given its ownership, which may be zero.
type remaining func(id string, now tenure.Ownership) bool

// await waits until left matches none of the named partitions or, for a member command, none of the group's partitions.
// It prints the remaining count whenever it changes.
func (s *operation) await(names []string, left remaining) error {
	if s.flags.timeout == 0 {
		return nil
	}

	timeout := time.After(s.flags.timeout)
	printed := -1
	for {
		snapshot := s.mirror.Snapshot()
		if s.what == "member" {
			names = inspect.PartitionNames(snapshot)
		}

		now := filterPartitions(snapshot, names, left)
		if len(now) == 0 {
			return nil
		}

		if len(now) != printed {
			printed = len(now)
			if err := s.sayf("%s: %d left (%s)", s.flags.doing, printed, inspect.Some(now, 8)); err != nil {
				return err
			}
		}

		select {
		case <-s.ctx.Done():
			return context.Cause(s.ctx)
		case <-timeout:
			// If etcd is failing, the mirror is stale, and we would blame the members for that.
			if err := s.pulse.Err(); err != nil {
				return err
			}

			return &problem.Error{
				What: fmt.Sprintf("after %v, the command is still %s: %s", s.flags.timeout, s.flags.doing, inspect.Some(now, 8)),
				Do: advice.Text("The change continues. To see the reasons: tenure partition list " + advice.Quoted(s.group.String()) +
					" -o wide\n  " + s.flags.late +
					"\n  SDK clients ignore controls. Stop them, or use tenure partition release --force"),
			}
		case <-snapshot.Changed():
			if err := s.mirror.Err(); err != nil {
				return fmt.Errorf("follow the group: %w", err)
			}
		}
	}
}

func (a *app) sayf(format string, values ...any) error {
	return a.print(screen.Printable(fmt.Sprintf(format, values...)) + "\n")
}

// sayEach prints a line for each member or partition.
func (s *operation) sayEach(names []string, result func(name string) string) error {
	for _, name := range names {
		if err := s.sayf("%s %s %s", s.what, name, result(name)); err != nil {
			return err
		}
	}

	return nil
}

// filterPartitions returns the partitions for which matches returns true.
func filterPartitions(s *groups.Snapshot, ids []string, matches remaining) []string {
	return lists.Filter(ids, func(id string) bool { return matches(id, s.Ownerships[id]) })
}

// isOwned reports whether a partition has an owner.
func isOwned(_ string, now tenure.Ownership) bool { return now.OwnerID != "" }

// ownerLabel returns owner for display, or [inspect.Unowned] if it is empty.
func ownerLabel(owner string) string { return cmp.Or(owner, inspect.Unowned) }
