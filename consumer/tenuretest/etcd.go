package tenuretest

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure/internal/defaults"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/retry"
	"github.com/tenure-go/tenure/lease"
)

// pollInterval is how often a wait reads etcd.
const pollInterval = 25 * time.Millisecond

// Options configures an [Etcd].
type Options struct {
	// Prefix is where [Etcd.WaitBalanced] looks for groups, and the default prefix of all clients. Set it if the program
	// sets its own. Defaults to "/tenure/v1".
	Prefix string

	// LeaseTTL is the default lease TTL of replicas, and so about the time that [Replica.Crash] takes. It must be in
	// whole seconds. If the test's process gets no CPU for 0.4 TTL, healthy replicas may lose their partitions and
	// repeat events. So raise it for a test that asserts that nothing is repeated. Defaults to 3 s.
	LeaseTTL time.Duration

	// Timeout limits each wait, after which the test fails. Defaults to one minute, which is more than the default drain
	// timeout.
	Timeout time.Duration
}

// Etcd is a single-node etcd for one test.
type Etcd struct {
	tb       testing.TB
	options  Options
	keys     record.Keys
	endpoint string
	observer *clientv3.Client

	// healthy is canceled when a replica fails, so that no wait for that replica lasts until the timeout.
	healthy context.Context
	fail    context.CancelCauseFunc
}

// Start starts an empty etcd, and stops it when the test ends. It listens on a free port of 127.0.0.1, logs nothing,
// and writes to the test's temporary directory without fsync. options may be nil.
//
// The etcd and its replicas belong to tb: they fail that test, and end with it. So call Start in each subtest. Tests
// that each start their own can run in parallel.
//
// It fails the test if the prefix is invalid, or if etcd does not start.
func Start(tb testing.TB, options *Options) *Etcd {
	tb.Helper()

	e := &Etcd{tb: tb, options: *cmp.Or(options, &Options{})}
	e.options.LeaseTTL = cmp.Or(e.options.LeaseTTL, 3*time.Second)
	e.options.Timeout = cmp.Or(e.options.Timeout, time.Minute)
	e.healthy, e.fail = context.WithCancelCause(context.Background())

	var err error
	e.keys, err = record.NewKeys(e.options.Prefix)
	e.check("check the options", err)

	server, err := embed.StartEtcd(serverConfig(tb.TempDir()))
	e.check("start etcd", err)
	tb.Cleanup(server.Close)

	select {
	case <-server.Server.ReadyNotify():
	case <-time.After(e.options.Timeout):
		tb.Fatalf("tenuretest: etcd is not ready after %v", e.options.Timeout)
	}

	e.endpoint = server.Clients[0].Addr().String()
	e.observer = e.Client()
	return e
}

func serverConfig(dir string) *embed.Config {
	config := embed.NewConfig()
	config.Dir = dir
	config.UnsafeNoFsync = true
	config.EnableGRPCGateway = false
	config.ZapLoggerBuilder = embed.NewZapLoggerBuilder(zap.NewNop())
	config.ListenClientUrls = []url.URL{{Scheme: "http", Host: "127.0.0.1:0"}}
	config.ListenPeerUrls = nil

	// A single node cannot lose its leadership, so fast timers are safe. They shorten the start, and allow a TTL of 1 s.
	config.TickMs = 10
	config.ElectionMs = 100

	return config
}

// Endpoint returns etcd's host and port, for a program that connects by itself, as with TENURE_ENDPOINTS.
func (e *Etcd) Endpoint() string { return e.endpoint }

// Client returns a new client, and closes it when the test ends. For a client that can crash, see [Etcd.Go].
func (e *Etcd) Client() *clientv3.Client {
	e.tb.Helper()
	return e.connect(defaults.Deployment{})
}

// connect returns a client that carries defaults, like one from package etcdenv.
func (e *Etcd) connect(deployment defaults.Deployment, options ...grpc.DialOption) *clientv3.Client {
	e.tb.Helper()

	deployment.Prefix = e.options.Prefix
	client, err := clientv3.New(clientv3.Config{
		Endpoints:   []string{e.endpoint},
		Context:     defaults.ForClient(context.Background(), deployment),
		DialOptions: append(lease.DialOptions(), options...),
		Logger:      zap.NewNop(),
	})
	e.check("create a client", err)

	// Close fails if the client is already closed.
	e.tb.Cleanup(func() { _ = client.Close() })
	return client
}

// await calls pending until it returns nil. After the timeout, or once a replica has failed, it fails the test with the
// latest result.
func (e *Etcd) await(action string, pending func(context.Context) error) {
	e.tb.Helper()

	waiting, cancel := context.WithTimeoutCause(e.healthy, e.options.Timeout,
		fmt.Errorf("timed out after %v", e.options.Timeout))
	defer cancel()

	// If the end of the wait canceled a read, the failure would show that instead of etcd's state.
	reading, cancel := context.WithTimeout(context.Background(), 2*e.options.Timeout)
	defer cancel()

	for err := pending(reading); err != nil; err = pending(reading) {
		if retry.Sleep(waiting, pollInterval) != nil {
			e.tb.Fatalf("tenuretest: %s: %v\n%v", action, context.Cause(waiting), err)
		}
	}
}

// check fails the test if there is an error.
func (e *Etcd) check(action string, err error) {
	e.tb.Helper()

	if err != nil {
		e.tb.Fatalf("tenuretest: %s: %v", action, err)
	}
}
