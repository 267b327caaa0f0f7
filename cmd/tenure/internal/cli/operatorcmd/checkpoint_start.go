package operatorcmd

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/consume"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/hubclient"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/retry"
)

// This file is "tenure checkpoint reset --if-new". A deployment repeats that command, perhaps in all of its pods
// concurrently, so it writes all checkpoints or none, and only to a group that has not started.
//
// If it wrote in batches, as other resets do, a killed run would leave a group that has started on only some
// partitions. If it set each partition that has no checkpoint, a later run would skip the first events of an added
// partition. And a plain reset creates no group, so that a deployment without --if-new fails at its first run, instead
// of skipping events at its second.

// startGroup gives the named group its start position, if it is new.
func startGroup(ctx context.Context, a *cli.App, f resetFlags, name string, to consume.Target) error {
	group, err := readGroup(name)
	if err != nil {
		return err
	}

	var p cli.Problems
	p.Wantf(f.all, "--if-new needs --all, because the group has started once any partition has a checkpoint")
	p.Wantf(f.source.IsHub(), "--if-new needs --source eventhubs, to ask the event hub for its partitions")
	p.Wantf(record.IsHub(group), "--if-new needs the group's full name, NAMESPACE/HUB/GROUP, not %q", name)
	p.Wantf(!f.force && !f.reapply && f.generation == "",
		"--if-new cannot be combined with --force, --reapply or --generation, which are for a group that has started")
	if err := p.Err(); err != nil {
		return err
	}

	return withAnyGroup(ctx, a, name, wholeGroup(), func(s *groupScope) error { return s.startIfNew(f, to) })
}

// startIfNew waits for its turn at the hub, which allows five links to a partition, and 50 queries a second. If six
// pods run the command, one is refused before any of the others has started the group.
func (s *groupScope) startIfNew(f resetFlags, to consume.Target) error {
	deadline := time.Now().Add(quotaWait)
	backoff := retry.NewBackoff(time.Second, 4*time.Second)

	for {
		err := s.tryStartIfNew(f, to)
		isRefused := hubclient.IsLimited(err) || hubclient.IsBusy(err)
		if !isRefused || time.Now().After(deadline) {
			return err
		}

		s.Notef("the event hub has too many readers (will retry)")
		if err := backoff.Wait(s.ctx); err != nil {
			return fmt.Errorf("wait for a link: %w", err)
		}
	}
}

func (s *groupScope) tryStartIfNew(f resetFlags, to consume.Target) error {
	// A repeated deployment must not depend on the event hub.
	if now := s.mirror.Snapshot(); !now.IsNew() {
		s.noteStarted(now)
		return nil
	}

	err := s.start(f, to)
	if err == nil || errors.Is(err, tenure.ErrOutcomeUnknown) {
		return err
	}

	// If another run was faster, etcd rejects our transaction. Or its fleet is reading by now, and the hub rejects our
	// link. Either way, the group has what the operator has asked for.
	if now, readErr := s.read(); readErr == nil && !now.IsNew() {
		s.noteStarted(now)
		return nil
	}

	return err
}

func (s *groupScope) noteStarted(now *groups.Snapshot) {
	s.Notef("nothing was changed: %v is not new, and %s a checkpoint", s.group,
		screen.Count(now.Checkpoints.Len(), "partition has", "partitions have"))
	s.Advise(advice.Text("Without --if-new, the command would move the group, and so skip or repeat events."))
}

// start reads the positions from the event hub, and stores them.
func (s *groupScope) start(f resetFlags, to consume.Target) error {
	if isInFuture(to) {
		return problem.Misuse("--to "+f.to+" is in the future, so the group would skip all events up to now",
			"Check the time zone. To skip them, use --to latest.")
	}

	// Read in the group's own consumer group, and disconnect no reader.
	stream, err := s.openStream(&f.source, map[string]tenure.Ownership{})
	if err != nil {
		return err
	}
	defer cli.CloseStream(stream)

	hub := stream.(*consume.Client) //nolint:forcetypeassert // startGroup has checked --source.
	ids, err := hub.PartitionIDs(s.ctx)
	if err != nil {
		return err
	}

	// With a mistyped consumer group, the real one would stay without its start. And if an old fleet is still reading, a
	// position from before it stops may repeat or skip events.
	if err := hub.CheckConsumerGroup(s.ctx, ids[0]); err != nil {
		return err
	}

	targets, err := s.locateAll(f, stream, ids, to)
	if err != nil {
		return err
	}

	return s.storeStart(f, targets)
}

// storeStart stores the first checkpoints, or prints them for --dry-run.
func (s *groupScope) storeStart(f resetFlags, targets []target) error {
	since, err := s.read()
	if err != nil {
		return err
	}

	if err := f.setRecords(since, targets); err != nil {
		return err
	}

	if f.dryRun && since.IsNew() {
		return s.rewrite(rewrite{rewriteFlags: f.rewriteFlags, since: since, targets: targets})
	}

	bounded, cancel := context.WithTimeout(s.ctx, readLimit)
	defer cancel()

	records := lists.Map(targets, func(t target) groups.PartitionRecords { return t.PartitionRecords })
	switch err := s.store.Start(bounded, since, records); {
	case errors.Is(err, groups.ErrOwned), errors.Is(err, tenure.ErrCheckpointConflict):
		// A gateway that cannot read the hub owns a partition for some seconds of each round.
		return &problem.Error{What: "clients are using the group", Err: err,
			Do: advice.Text("Run the command again. If that keeps failing, stop the group's clients first.")}
	case err != nil:
		return fmt.Errorf("store the checkpoints: %w", err)
	}

	s.Notef("%v was new: %s set", s.group, screen.Count(len(targets), "checkpoint", "checkpoints"))
	return nil
}

// notStarted returns the error of a reset without --if-new, whose group is not among the ones that have started.
func (s *groupScope) notStarted(all []tenure.Group) error {
	others := lists.Without(all, []tenure.Group{s.group})
	do := advice.Text("To give a new group its start position, name it as NAMESPACE/HUB/GROUP, and use --all --if-new.")

	return inspect.Unknown("group", s.group.String(), "that has started under "+s.Etcd.Prefix, groupNames(others), do)
}
