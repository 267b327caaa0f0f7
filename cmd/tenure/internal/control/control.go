// Package control applies operators' changes to the controls of a group, from a command or the monitor's page.
package control

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/internal/groups"
)

// releaseExclusion is how long the former owner of a released partition is excluded from it.
const releaseExclusion = time.Minute

// Change is an operator's request. The monitor's page sends it as JSON.
type Change struct {
	// Control holds the reason and the operator's name. For "pin", its OwnerID is the target member.
	groups.Control

	Action string   `json:"action"` // the name of the command, such as "drain"
	Names  []string `json:"names"`  // of members or partitions

	// Force makes "release" delete the ownerships immediately.
	Force bool `json:"-"`
}

// Kinds returns the kinds of controls that an action sets or removes, or nil for an unknown action.
func Kinds(action string) []groups.ControlKind {
	return map[string][]groups.ControlKind{
		"cordon": {groups.Cordon}, "drain": {groups.Drain}, "uncordon": {groups.Drain, groups.Cordon},
		"pause": {groups.Pause}, "resume": {groups.Pause}, "pin": {groups.Pin}, "unpin": {groups.Pin},
		"release": {groups.Exclude},
	}[action]
}

// Apply makes the change. now is the state that the operator saw. Apply does not wait for members to act on it.
func (c Change) Apply(ctx context.Context, store *groups.Store, now *groups.Snapshot) (err error) {
	kinds := Kinds(c.Action)
	what := "partition"
	switch c.Action {
	default:
		if kinds == nil {
			return problem.Misuse(fmt.Sprintf("there is no action %q", c.Action), "")
		}
	case "cordon", "drain", "uncordon":
		what = "member"
	case "pin":
		err = Check(now, "member", c.OwnerID)
	}

	if err = errors.Join(err, Check(now, what, c.Names...)); err != nil {
		return err
	}

	switch c.Action {
	case "uncordon", "resume", "unpin":
		for _, kind := range kinds {
			err = errors.Join(err, store.RemoveControl(ctx, now.Group, kind, c.Names...))
		}
	case "release":
		err = c.release(ctx, store, now)
	default:
		err = store.SetControl(ctx, now.Group, kinds[0], c.Control, c.Names...)
	}

	if err != nil {
		return fmt.Errorf("%s %s: %w", c.Action, strings.Join(c.Names, " "), err)
	}

	return nil
}

// release excludes the owners from their partitions. It ignores partitions without an owner.
func (c Change) release(ctx context.Context, store *groups.Store, now *groups.Snapshot) error {
	var owned []tenure.Ownership
	var clients []string // partitions whose owners are not members
	for _, id := range c.Names {
		if o := now.Ownerships[id]; o.OwnerID != "" {
			owned = append(owned, o)
			if _, isMember := now.Members[o.OwnerID]; !isMember {
				clients = append(clients, id)
			}
		}
	}

	switch {
	case c.Force || len(owned) == 0:
	case len(clients) > 0:
		return problem.Misuse("an SDK client owns these, and ignores controls: "+inspect.Some(clients, 8),
			"Stop the client, or use: tenure partition release --force")
	case len(now.Members) < 2:
		return &problem.Error{What: "there is no other member that could own them", Do: "Start one. To restart their " +
			"handlers on the same member: tenure partition release --force. To stop them: tenure partition pause"}
	}

	for _, o := range owned {
		c.OwnerID, c.ExpiresAt = o.OwnerID, time.Now().Add(releaseExclusion)
		if err := store.SetControl(ctx, now.Group, groups.Exclude, c.Control, o.PartitionID); err != nil {
			return err
		}
	}

	if !c.Force {
		return nil
	}

	return store.DeleteOwnerships(ctx, owned...)
}

// Undo restores the controls that the operator saw, after a change with an unknown outcome. From then on, etcd rejects
// delayed copies of the change.
func (c Change) Undo(ctx context.Context, store *groups.Store, before *groups.Snapshot) (err error) {
	kinds := Kinds(c.Action)
	if c.Action == "release" {
		// Readmit may write nothing, and would not reject delayed copies.
		kinds = []groups.ControlKind{groups.Pin}
	}

	for _, kind := range kinds {
		for _, name := range c.Names {
			was, found := before.Controls.Of(kind)[name]
			if found && (was.ExpiresAt.IsZero() || time.Now().Before(was.ExpiresAt)) {
				err = errors.Join(err, store.SetControl(ctx, before.Group, kind, was, name))
			} else {
				err = errors.Join(err, store.RemoveControl(ctx, before.Group, kind, name))
			}

			if c.Action == "release" {
				err = errors.Join(err, store.Readmit(ctx, before.Group, before.Ownerships[name].OwnerID, name))
			}
		}
	}

	return err
}

// Check returns an error if one of the partitions or members is not in the group. It accepts names that only have a
// control left, so that operators can remove that control.
func Check(now *groups.Snapshot, what string, names ...string) error {
	known := inspect.PartitionNames(now)
	kinds := []groups.ControlKind{groups.Pause, groups.Pin}
	if what == "member" {
		kinds = []groups.ControlKind{groups.Cordon, groups.Drain}
		known = lists.Map(lists.Filter(inspect.Members(now), func(m inspect.MemberView) bool {
			// Such owners ignore controls.
			return m.State != inspect.Client
		}), func(m inspect.MemberView) string { return m.OwnerID })
	}

	for _, name := range names {
		if !slices.Contains(known, name) && !now.Controls.Has(name, kinds...) {
			group := now.Group.String()
			return inspect.Unknown(what, name, "in "+group, known, "tenure "+what+" list "+inspect.Quoted(group))
		}
	}

	return nil
}
