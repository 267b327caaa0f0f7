package lost

import (
	"context"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
	"github.com/tenure-go/tenure/internal/identity"
	"github.com/tenure-go/tenure/internal/record"
)

const (
	// outage is longer than a lease.
	outage = 15 * time.Second

	// settle is the time in which a fleet starts, or recovers from an outage.
	settle = 40 * time.Second

	// oldRevision is one that a fleet on an empty etcd does not reach within a test.
	oldRevision = 2000
)

// site is an etcd in virtual time, and the processes of one group.
type site struct {
	t     *testing.T
	etcd  *etcdsim.Etcd
	empty etcdsim.Snapshot
	group tenure.Group

	log  *zap.Logger
	logs *observer.ObservedLogs

	configure []func(*clientv3.Config) // for the clients of processes
	processes map[string]*process
}

type process struct {
	link *etcdsim.Link
	stop func()
}

// run runs a test on an etcd that has been in use for some time.
func run(t *testing.T, test func(*site)) {
	t.Helper()

	runYoung(t, 1, func(s *site) {
		s.etcd.RestoreWithBump(s.empty, oldRevision)
		test(s)
	})
}

// runYoung runs a test on a new etcd. The seed determines the network's delays.
func runYoung(t *testing.T, seed uint64, test func(*site)) {
	t.Helper()

	synctest.Test(t, func(t *testing.T) {
		core, logs := observer.New(zap.WarnLevel)
		s := &site{
			t: t, etcd: etcdsim.New(t, seed), group: tenure.NewGroup("alerts", "mail"),
			log: zap.New(core), logs: logs, processes: make(map[string]*process),
		}
		s.empty = s.etcd.Snapshot()

		test(s)
	})
}

// ids returns the IDs of n partitions.
func ids(n int) []string {
	all := make([]string, n)
	for i := range all {
		all[i] = strconv.Itoa(i)
	}

	return all
}

func (s *site) options(name string) balancer.Options {
	return balancer.Options{
		OwnerID: name, Logger: s.log, Driver: &driver.Config{Clock: testkit.Clock(), Lock: new(identity.Lock)},
	}
}

// start starts a process with the program that create returns.
func (s *site) start(name string, create func(*clientv3.Client) (program, error)) {
	client, link := s.etcd.Client(s.configure...)
	created, err := create(client)
	require.NoError(s.t, err)

	ctx, cancel := context.WithCancel(s.t.Context())
	done := make(chan struct{})

	go func() {
		defer close(done)

		// A process that is killed cannot leave.
		if err := created.Run(ctx); ctx.Err() == nil {
			assert.NoError(s.t, err, name)
		}
	}()

	stop := func() {
		cancel()
		<-done
	}
	s.processes[name] = &process{link: link, stop: stop}
	s.t.Cleanup(stop)
}

type program interface {
	Run(ctx context.Context) error
}

// kill ends processes, of which etcd hears nothing more.
func (s *site) kill(names ...string) {
	s.cut(names...)
	for _, name := range names {
		s.processes[name].stop()
	}
}

// cut keeps processes from etcd.
func (s *site) cut(names ...string) {
	for _, name := range names {
		s.processes[name].link.Refuse()
	}
}

func (s *site) reconnect(names ...string) {
	for _, name := range names {
		s.processes[name].link.Heal()
	}
}

// lose replaces etcd by an empty one after an outage.
func (s *site) lose() {
	s.etcd.Stop()
	s.comeBackEmptyAfter(outage)
}

// comeBackEmptyAfter starts an etcd that is stopped, without its data and with the same cluster ID.
func (s *site) comeBackEmptyAfter(down time.Duration) {
	elapse(down)
	s.etcd.RestoreWithBump(s.empty, 0)
	s.etcd.Start()
}

// restore follows docs/runbooks/etcd-restore.md.
func (s *site) restore(backup etcdsim.Snapshot) {
	s.etcd.Stop()
	elapse(outage)
	s.etcd.Restore(backup)
	s.etcd.Start()
}

// passOldRevision has other programs write until the new etcd's revision proves nothing.
func (s *site) passOldRevision() {
	client := s.etcd.Observer()
	for range 2 * oldRevision {
		_, err := client.Put(s.t.Context(), "/other", "x")
		require.NoError(s.t, err)
	}
}

// operate runs a command of an operator.
func (s *site) operate(command func(context.Context, *groups.Store) error) {
	store, err := groups.Open(s.etcd.Observer(), "", zap.NewNop())
	require.NoError(s.t, err)
	defer store.Close()

	require.NoError(s.t, command(s.t.Context(), store))
}

// pause is "tenure partition pause". It returns the record. The zero time means that the pause does not expire.
func (s *site) pause(id string, expiresAt time.Time) string {
	s.operate(func(ctx context.Context, store *groups.Store) error {
		pause := groups.Control{Reason: "unpaid", SetBy: "alice", ExpiresAt: expiresAt}
		return admin.SetControl(ctx, store, s.group, groups.Pause, pause, id)
	})

	return s.record("control/pause/" + id)
}

// rewrite is "tenure checkpoint reset --force", or "tenure checkpoint delete --force" for the zero position.
func (s *site) rewrite(id string, to tenure.Position) {
	s.operate(func(ctx context.Context, store *groups.Store) error {
		since, err := store.Read(ctx, s.group)
		require.NoError(s.t, err)

		c := tenure.Checkpoint{Group: s.group, PartitionID: id, Position: to}
		c.State.Reset = !to.IsZero()

		return store.RewriteCheckpoints(ctx, since, []tenure.Checkpoint{c}, &groups.RewriteOptions{TakeAway: true})
	})
}

func (s *site) key(name string) string { return "/tenure/v1/" + s.group.String() + "/" + name }

// record returns one of the group's records, or "".
func (s *site) record(name string) string { return string(s.etcd.Value(s.key(name))) }

// partitionsWith returns the partitions whose record under a prefix matches, in the order of their keys.
func (s *site) partitionsWith(prefix string, matches func(value []byte) bool) (found []string) {
	kvs, _ := s.etcd.List(s.key(prefix))
	for _, kv := range kvs {
		if matches(kv.Value) {
			found = append(found, strings.TrimPrefix(string(kv.Key), s.key(prefix)))
		}
	}

	return found
}

func (s *site) pausedByLoss() []string { return s.partitionsWith("control/pause/", record.IsLossPause) }

// ownedBy returns the partitions of a process, which must have some.
func (s *site) ownedBy(name string) []string {
	owned := s.partitionsWith("ownership/", func(value []byte) bool {
		o, _, _ := record.DecodeOwnership(value)
		return o.OwnerID == name
	})
	require.NotEmpty(s.t, owned, "the partitions of %s", name)

	return owned
}

// elapse lets virtual time pass.
func elapse(d time.Duration) {
	time.Sleep(d) //nolint:forbidigo // It advances the clock of a synctest bubble.
}
