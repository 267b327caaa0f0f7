package consumercmd

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/loglimit"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/shell"
)

// startFailureLife is how long a failed start makes the gateway unready. A client that still wants the partition claims
// it again in its next round. One that has stopped using the group must not stay unready for good.
const startFailureLife = 5 * time.Minute

// latestStart implements --start latest, which is meant for a new group. A partition that is added later would lose the
// events that arrive before a client claims it, so it starts at its first event.
//
// Members use the same rule, see consumer.StartAtLatest: a partition was added if the group has a list of partitions
// that lacks it. Checkpoints alone cannot tell, because clients may claim the partitions of a new group over minutes.
type latestStart struct {
	hubs    *hubClients
	records *groups.Store
	log     *zap.Logger

	mu       sync.Mutex
	failures map[tenure.Group]*startFailure // guarded by mu
}

// startFailure is the latest partition of a group that got no position, because its hub could not be read.
type startFailure struct {
	partition string
	at        time.Time
	err       error // for probes, which are not authenticated, so without the hub's or the identity's error
}

func newLatestStart(hubs *hubClients, records *groups.Store, log *zap.Logger) *latestStart {
	return &latestStart{
		hubs: hubs, records: records, log: loglimit.New(log), failures: make(map[tenure.Group]*startFailure),
	}
}

// position returns the first checkpoint of a partition. It needs the hub only if that is the latest event.
func (s *latestStart) position(ctx context.Context, group tenure.Group, id string) (tenure.Position, error) {
	listed, isNew, err := s.read(ctx, group)
	if isNew {
		listed, err = s.list(ctx, group, id)
	}

	if err != nil {
		return tenure.Position{}, err
	}

	// Do not add the partition to the list. If we crashed before its checkpoint is written, the next owner would start
	// at the latest event.
	if !slices.Contains(listed, id) {
		return record.BeforeFirst(), nil
	}

	at, err := s.hubs.latestPosition(ctx, group, id)
	if err != nil {
		return at, s.fail(group, id, shell.Command("tenure checkpoint reset", group.String(), id), err)
	}

	return at, nil
}

// read returns the group's list of partitions, and whether the group is new.
func (s *latestStart) read(ctx context.Context, group tenure.Group) (listed []string, isNew bool, err error) {
	listed, err = s.records.ListPartitions(ctx, group)
	if err != nil || len(listed) > 0 {
		return listed, false, err
	}

	// Read both at one revision. Another process may just have written the list, and then its first checkpoint.
	seen, err := s.records.Read(ctx, group)
	if err != nil {
		return nil, false, err
	}

	return seen.Controls.Partitions, seen.IsNew(), nil
}

// list stores the hub's partitions as the group's list if the group is still new, and returns the list.
func (s *latestStart) list(ctx context.Context, group tenure.Group, claimed string) ([]string, error) {
	existing, err := s.hubs.readPartitions(ctx, group)
	if err != nil {
		reset := shell.Command("tenure checkpoint reset", group.String()).With("--all", "--if-new")
		return nil, s.fail(group, claimed, reset, err)
	}

	// Ask etcd after the hub. Otherwise another process could start the group, the hub could grow, and we would list the
	// added partitions too.
	if listed, isNew, err := s.read(ctx, group); !isNew {
		return listed, err
	}

	return existing, s.records.AddPartitions(ctx, group, existing)
}

// fail records that a partition got no position, and returns the claim's error. reset is the command that selects it.
func (s *latestStart) fail(group tenure.Group, id string, reset shell.Line, cause error) error {
	what := "--start latest cannot read " + group.Namespace + "/" + group.Stream
	remedy := "give the gateway access to the hub, or run this with a credential for it: " +
		reset.With("--to", "latest", "--source", "eventhubs").String()

	s.log.Warn("partition has no start position, because its event hub cannot be read (will retry)",
		zap.Stringer("group", group), zap.String("partition", id), zap.Error(cause), zap.String("remedy", remedy))

	s.mu.Lock()
	defer s.mu.Unlock()

	s.failures[group] = &startFailure{partition: id, at: time.Now(), err: errors.New(what + "; " + remedy)}

	return errors.New(what)
}

// ready returns the error of a partition that still has no checkpoint. Otherwise a program would look healthy while it
// reads nothing from one of its hubs.
func (s *latestStart) ready(ctx context.Context) error {
	s.mu.Lock()
	failures := maps.Clone(s.failures)
	s.mu.Unlock()

	for group, failure := range failures {
		if time.Since(failure.at) < startFailureLife && !s.hasCheckpoint(ctx, group, failure.partition) {
			return failure.err
		}

		s.mu.Lock()
		if s.failures[group] == failure {
			delete(s.failures, group)
		}
		s.mu.Unlock()
	}

	return nil
}

// hasCheckpoint asks etcd, because another process or an operator may have stored it.
func (s *latestStart) hasCheckpoint(ctx context.Context, group tenure.Group, id string) bool {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()

	session := s.records.Session
	found, err := session.Txn.Record(ctx, session.Keys.Key(group, record.KindCheckpoint, id))

	return err == nil && found != nil
}
