package operatorcmd

import (
	"context"
	"fmt"
	"io"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cluster"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/monitor"
	"github.com/tenure-go/tenure/internal/background"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
)

// This file is how a command reads and follows its group.

// readLimit is the timeout of each request to etcd, which the store applies, see [cli.App.WithCluster].
const readLimit = cluster.ReadLimit

// groupScope is what a command that operates on one group works with. It is valid until the command's work returns.
type groupScope struct {
	*cli.App

	ctx    context.Context // canceled by a signal
	store  *groups.Store
	group  tenure.Group
	called string // the group's name on the command line
	needs  needs

	// Set by follow.
	mirror *admin.Mirror
	pulse  *monitor.Pulse // logs while the mirror may be stale

	lastView *inspect.View // see viewOf
	records  io.Writer     // see recordOutput
}

// viewOf returns the view of a snapshot. It keeps the latest one, which takes long to build for a large group.
func (s *groupScope) viewOf(snapshot *groups.Snapshot) *inspect.View {
	if s.lastView == nil || s.lastView.Snapshot != snapshot {
		s.lastView = inspect.New(snapshot)
	}

	return s.lastView
}

// follow calls work with a live mirror of the group.
func (s *groupScope) follow(work func(*groupScope) error) error {
	mirror, err := s.watchNeeded()
	if err != nil {
		return fmt.Errorf("read the group: %w", err)
	}

	s.mirror = mirror
	defer func() { s.mirror.Close() }() // refresh replaces it

	// Commands repair corrupt records by replacing or deleting them, and would misjudge the group's other records too.
	if later := s.mirror.Snapshot().LaterFormat; later != nil {
		return later
	}

	s.mirror.Recall(s.ctx, s.store)

	// If etcd fails while a command waits or watches, the mirror just stays silent, so the pulse logs that. It starts
	// after a delay, because most commands exit sooner and report etcd's state themselves.
	s.pulse = newPulse(s.App, s.store)
	s.pulse.Log = s.Log
	s.pulse.Delay = time.Second
	defer background.Start(s.ctx, s.pulse.Follow)()

	return work(s)
}

// watchOptions returns the options that read the same records as the mirror.
func (s *groupScope) watchOptions() *admin.WatchOptions {
	return &admin.WatchOptions{Checkpoints: !s.needs.noCheckpoints, Only: s.mirror.Snapshot().Only}
}

// refresh replaces the mirror by one that includes all that the command has written.
func (s *groupScope) refresh() error {
	fresh, err := admin.Watch(s.ctx, s.store, s.group, s.watchOptions())
	if err != nil {
		return fmt.Errorf("read the group: %w", err)
	}

	s.mirror.Close()
	s.mirror = fresh

	return nil
}

// catchUpSilence is how long [groupScope.catchUp] waits for the mirror's next change.
const catchUpSilence = time.Second

// catchUp has the effect of refresh, but avoids reading a large group again.
func (s *groupScope) catchUp() error {
	if !hasManyPartitions(s.mirror.Snapshot()) {
		return s.refresh()
	}

	now, err := s.store.Session.Txn.Get(s.ctx, s.store.KindKey(s.group), clientv3.WithCountOnly())
	if err != nil {
		return fmt.Errorf("read etcd's revision: %w", err)
	}

	for s.mirror.Err() == nil {
		snapshot := s.mirror.Snapshot()
		if snapshot.Revision >= now.Header.Revision {
			return nil
		}

		select {
		case <-snapshot.Changed():
		case <-s.ctx.Done():
			return context.Cause(s.ctx)
		case <-time.After(catchUpSilence):
			// A mirror does not learn of the revisions that other groups write.
			return s.refresh()
		}
	}

	return s.refresh()
}

// stopFollowing keeps the mirror as it is. Otherwise etcd would send back each record that the command writes.
func (s *groupScope) stopFollowing() { s.mirror.Close() }

// read returns a current snapshot of the group. The mirror's may be older.
func (s *groupScope) read() (*groups.Snapshot, error) {
	now, err := admin.Read(s.ctx, s.store, s.group, s.watchOptions())
	if err != nil {
		return nil, err
	}

	return now, now.LaterFormat
}
