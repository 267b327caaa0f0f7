package consumercmd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/cmd/tenure/internal/serve"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/loglimit"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/sdkstart"
)

// The values of --start.
const (
	startEarliest  = "earliest"
	startLatest    = "latest"
	startAsProgram = "program"
)

// groupStarts implements --start. The flag matters only in a new group. In any other, a partition without a checkpoint
// starts at its first event, unless the program has a fixed position. Package sdkstart explains why.
type groupStarts struct {
	hubs     *hubClients
	records  *groups.Store
	failures *startFailures
	log      *zap.Logger
	stop     func() // stops the command

	mu      sync.Mutex
	latest  map[tenure.Group]*sdkstart.Latest // guarded by mu
	refusal error                             // guarded by mu; why stop was called
}

func newGroupStarts(hubs *hubClients, records *groups.Store, log *zap.Logger, stop func()) *groupStarts {
	return &groupStarts{
		hubs: hubs, records: records, log: log, stop: stop,
		failures: &startFailures{records: records, log: loglimit.New(log), groups: make(map[tenure.Group]failingGroup)},
		latest:   make(map[tenure.Group]*sdkstart.Latest),
	}
}

// configure sets the server's options for a value of --start.
func (s *groupStarts) configure(options *serve.Options, start string) {
	switch start {
	case "":
		options.Start = s.firstEventUnlessNew
	case startEarliest:
		options.Start = s.firstEvent
	case startLatest:
		options.BeforeClaim = s.startAtLatest
		options.Start = s.firstEvent
	case startAsProgram:
		// Nothing is stored, so each owner starts where the program says.
	}
}

// startAtLatest gives a new group its checkpoints.
func (s *groupStarts) startAtLatest(ctx context.Context, group tenure.Group) error {
	s.mu.Lock()
	latest := s.latest[group]
	if latest == nil {
		toAll := func(string) bool { return true }
		latest = sdkstart.NewLatest(s.records, group, groupHub{s.hubs, group}, toAll, s.log)
		s.latest[group] = latest
	}

	s.mu.Unlock()

	err := latest.Start(ctx)
	if errors.Is(err, sdkstart.ErrHub) {
		return s.failures.add(group, err)
	}

	return err
}

// firstEvent returns the first checkpoint of a partition, unless the hub is known to lack that partition.
func (s *groupStarts) firstEvent(ctx context.Context, group tenure.Group, id string) (tenure.Position, error) {
	// Cached IDs would refuse a partition that has just been added.
	hub := s.hubs.describe(ctx, group)
	if hub.isCurrent && !slices.Contains(hub.ids, id) {
		return tenure.Position{}, fmt.Errorf("the event hub has no partition %.128q, only %v", id, hub.ids)
	}

	return record.BeforeFirst().WithGeneration(hub.generation), nil
}

// firstEventUnlessNew is firstEvent, but stops the command in a new group. No default is right there: the first event
// would replay the whole retention for most programs, and the latest would skip it for the others.
func (s *groupStarts) firstEventUnlessNew(ctx context.Context, group tenure.Group, id string) (tenure.Position, error) {
	isNew, err := sdkstart.IsNew(ctx, s.records, group)
	switch {
	case err != nil:
		return tenure.Position{}, err
	case !isNew:
		return s.firstEvent(ctx, group, id)
	}

	refusal := problem.Misuse(fmt.Sprintf("group %v has no checkpoints, so --start is required", group),
		"Give the program's own start position: --start earliest, --start latest, or --start program if that is "+
			"fixed or the program never checkpoints. If the group should have checkpoints, check --endpoints and --prefix, "+
			"or import them: see docs/migration.md.")

	s.mu.Lock()
	defer s.mu.Unlock()

	s.refusal = refusal
	s.stop()

	return tenure.Position{}, refusal
}

// outcome returns the command's error, given that of serving. A refusal comes first: the program may fail because of
// it.
func (s *groupStarts) outcome(served error) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.refusal != nil {
		return s.refusal
	}

	return served
}
