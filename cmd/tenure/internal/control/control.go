// Package control applies operators' changes to the controls of a group.
package control

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/internal/groups"
)

// releaseExclusion is how long the former owner of a released partition is excluded from it.
const releaseExclusion = time.Minute

// Change is an operator's request.
type Change struct {
	// Control holds the reason and the operator's name. For "pin", its OwnerID is the target member.
	groups.Control

	Action string   // the name of the command, such as "drain"
	Names  []string // of members or partitions

	// Force makes "release" delete the ownerships immediately.
	Force bool
}

// Kinds returns the kinds of controls that an action sets or removes.
func Kinds(action string) []groups.ControlKind {
	switch action {
	case "cordon":
		return []groups.ControlKind{groups.Cordon}
	case "drain":
		return []groups.ControlKind{groups.Drain}
	case "uncordon":
		return []groups.ControlKind{groups.Drain, groups.Cordon}
	case "pause", "resume":
		return []groups.ControlKind{groups.Pause}
	case "pin", "unpin":
		return []groups.ControlKind{groups.Pin}
	case "release":
		return []groups.ControlKind{groups.Exclude}
	default:
		return nil
	}
}

// Apply makes the change. now is the state that the operator saw. Apply does not wait for members to act on it.
func (c Change) Apply(ctx context.Context, store *groups.Store, now *groups.Snapshot) error {
	err := c.checkNames(now)
	if err != nil {
		return err
	}

	kinds := Kinds(c.Action)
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

// checkNames returns an error if the change names a member or a partition that is not in the group.
func (c Change) checkNames(now *groups.Snapshot) error {
	what := "partition"
	var targetErr error

	switch c.Action {
	case "cordon", "drain", "uncordon":
		what = "member"
	case "pin":
		targetErr = Check(now, "member", c.OwnerID)
	}

	return errors.Join(targetErr, Check(now, what, c.Names...))
}

// release excludes the owners from their partitions. It ignores partitions without an owner.
func (c Change) release(ctx context.Context, store *groups.Store, now *groups.Snapshot) error {
	var owned []tenure.Ownership
	var clients []string // partitions whose owners are not members
	for _, id := range c.Names {
		o := now.Ownerships[id]
		if o.OwnerID == "" {
			continue
		}

		owned = append(owned, o)
		if _, isMember := now.Members[o.OwnerID]; !isMember {
			clients = append(clients, id)
		}
	}

	// A graceful release needs an owner that obeys the exclusion, and another member to take over.
	if !c.Force && len(owned) > 0 {
		if len(clients) > 0 {
			return problem.Misuse("an SDK client owns these, and ignores controls: "+inspect.Some(clients, 8),
				"Stop the client, or use: tenure partition release --force")
		}

		if len(now.Members) < 2 {
			return &problem.Error{
				What: "there is no other member that could own them",
				Do: advice.Text("Start one. To restart their handlers on the same member: tenure partition release --force. " +
					"To stop them: tenure partition pause"),
			}
		}
	}

	// Exclude first. If a forced release began with the deletion, the owner could claim the partition again before its
	// exclusion is written.
	for _, o := range owned {
		exclusion := c.Control
		exclusion.OwnerID = o.OwnerID
		exclusion.ExpiresAt = time.Now().Add(releaseExclusion)

		if err := store.SetControl(ctx, now.Group, groups.Exclude, exclusion, o.PartitionID); err != nil {
			return err
		}
	}

	if !c.Force {
		return nil
	}

	return store.DeleteOwnerships(ctx, owned...)
}

// Check returns an error if one of the partitions or members is not in the group. It accepts names that only have a
// control left, so that operators can remove that control.
func Check(now *groups.Snapshot, what string, names ...string) error {
	known := inspect.PartitionNames(now)
	kinds := []groups.ControlKind{groups.Pause, groups.Pin}
	if what == "member" {
		// SDK clients are listed as members, but ignore controls.
		members := lists.Filter(inspect.Members(now), func(m inspect.MemberView) bool { return m.State != inspect.Client })
		known = lists.Map(members, func(m inspect.MemberView) string { return m.OwnerID })
		kinds = []groups.ControlKind{groups.Cordon, groups.Drain}
	}

	for _, name := range names {
		if !slices.Contains(known, name) && !now.Controls.Has(name, kinds...) {
			group := now.Group.String()
			return inspect.Unknown(what, name, "in "+group, known, "tenure "+what+" list "+advice.Quoted(group))
		}
	}

	return nil
}
