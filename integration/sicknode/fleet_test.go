//go:build integration

package sicknode

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/etcd/connect"
	"github.com/tenure-go/tenure/internal/identity"
	"github.com/tenure-go/tenure/internal/retry"
	"github.com/tenure-go/tenure/lease"
)

const (
	prefix   = "/tenure/v1"
	user     = "shop"
	password = "secret"
)

// clientKind is how a process creates its etcd client.
type clientKind string

const (
	openClient     clientKind = "open"     // with connect.Open, like the command and package etcdenv
	balancedClient clientKind = "balanced" // the same, with one address in front of all nodes
	ownClient      clientKind = "own"      // with clientv3.New and lease.DialOptions
	bareClient     clientKind = "bare"     // with clientv3.New alone
)

// fleet is the processes of one run. Each is a goroutine with an etcd client of its own.
type fleet struct {
	t        *testing.T
	client   clientKind
	access   connect.Settings // the endpoints, the credentials and the dialer
	observer *clientv3.Client // for the test's own reads, before and after the fault
	journal  *journal

	ctx     context.Context // is canceled by stop
	cancel  context.CancelFunc
	running sync.WaitGroup

	// unstarted counts the handlers, holders and readers that have to start before the fault.
	unstarted atomic.Int32

	// What the subjects do around the fault.
	before, after []func()
	during        []step
}

// step is something that happens within a second after a time, which counts from the beginning of the fault.
type step struct {
	at time.Duration
	do func()
}

func newFleet(t *testing.T, client clientKind, access connect.Settings, observer *clientv3.Client) *fleet {
	f := &fleet{t: t, client: client, access: access, observer: observer}
	f.journal = &journal{took: map[string][]float64{}}
	f.ctx, f.cancel = context.WithCancel(t.Context())

	return f
}

func (f *fleet) hasStarted() bool { return f.unstarted.Load() <= 0 }

func (f *fleet) stop() {
	f.cancel()
	f.running.Wait()
}

// at schedules a step.
func (f *fleet) at(at time.Duration, do func()) { f.during = append(f.during, step{at: at, do: do}) }

// endure calls playFault, which returns when etcd is healthy again, and takes the subjects' steps meanwhile.
func (f *fleet) endure(playFault func()) {
	for _, prepare := range f.before {
		prepare()
	}

	f.journal.setSick(true)

	var stepping sync.WaitGroup
	for _, s := range f.during {
		stepping.Go(func() {
			pause(s.at + retry.Jitter(time.Second))
			s.do()
		})
	}

	playFault()
	f.journal.setSick(false)

	// What the node has held arrives now, and must do no harm either.
	pause(3 * time.Second)
	stepping.Wait()

	for _, check := range f.after {
		check()
	}
}

// settings returns those of a new command.
func (f *fleet) settings() connect.Settings {
	settings := f.access
	settings.Prefix = prefix
	settings.DialTimeout = 10 * time.Second

	// The first request goes to the node that is connected first, so the processes list them in different orders.
	first := rand.N(len(settings.Endpoints))
	settings.Endpoints = slices.Concat(settings.Endpoints[first:], settings.Endpoints[:first])

	return settings
}

func (f *fleet) connect(name string, settings connect.Settings) (*clientv3.Client, error) {
	if f.client == openClient || f.client == balancedClient {
		connection, err := connect.Open(f.ctx, settings, f.journal.logger(name))
		if err != nil {
			return nil, err
		}

		return connection.Client, nil
	}

	// This is what the comment of lease.DialOptions recommends.
	config := clientv3.Config{
		Endpoints: settings.Endpoints, Username: settings.User, Password: settings.Password, Logger: zap.NewNop(),
		DialKeepAliveTime: 10 * time.Second, DialKeepAliveTimeout: 10 * time.Second, DialTimeout: 2 * time.Minute,
	}

	if settings.Dial != nil {
		config.DialOptions = append(config.DialOptions, grpc.WithContextDialer(settings.Dial))
	}

	if settings.User != "" {
		config.DialKeepAliveTimeout = 40 * time.Second
	}

	if f.client == ownClient {
		config.DialOptions = append(config.DialOptions, lease.DialOptions()...)
	}

	return clientv3.New(config)
}

// startProcess starts a process that waits for etcd, and then works until ctx is canceled.
func (f *fleet) startProcess(ctx context.Context, name string, work func(*clientv3.Client) error) {
	settings := f.settings()
	settings.Wait = true

	f.running.Go(func() {
		client, err := f.connect(name, settings)
		if err == nil {
			err = work(client)
			_ = client.Close() // The process has ended, so an error does not matter.
		}

		f.journal.failUnlessStopped(ctx, "failed: "+name, err)
	})
}

// member describes a member of a group.
type member struct {
	id         string
	group      tenure.Group
	partitions []string
	grace      time.Duration
	handle     balancer.Handler
}

// startMember starts a member. If it is elected planner, it has to stay so until it leaves.
func (f *fleet) startMember(ctx context.Context, m member) {
	log := f.journal.logger(m.id).WithOptions(zap.Hooks(func(entry zapcore.Entry) error {
		if entry.Message == "no longer planner" {
			f.journal.failf("deposed: %s is no longer planner", m.id)
		}

		return nil
	}))

	f.startProcess(ctx, m.id, func(client *clientv3.Client) error {
		joining, err := balancer.New(client, m.group, balancer.Fixed(m.partitions...), m.handle, &balancer.Options{
			OwnerID: m.id, LeaseTTL: ttl, Grace: m.grace, Logger: log,
			Driver: &driver.Config{Clock: testkit.Clock(), Lock: new(identity.Lock)},
		})
		if err != nil {
			return err
		}

		return joining.Run(ctx)
	})
}

// startCandidate starts a process that calls hold whenever it acquires a lock.
func (f *fleet) startCandidate(ctx context.Context, name, lock string, hold func(context.Context)) {
	options := &lease.LockOptions{LeaseTTL: ttl, Logger: f.journal.logger(name), Clock: testkit.Clock()}

	f.startProcess(ctx, name, func(client *clientv3.Client) error {
		return lease.Lead(ctx, client, "/tenure/locks/"+lock, func(ctx context.Context, _ *lease.Lock) error {
			hold(ctx)
			return nil
		}, options)
	})
}
