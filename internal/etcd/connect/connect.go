package connect

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/authfail"
	"github.com/tenure-go/tenure/internal/background"
	"github.com/tenure-go/tenure/internal/etcd/etcdrpc"
	"github.com/tenure-go/tenure/internal/retry"
)

const (
	// keepAliveTime and keepAliveTimeout limit how long the client uses a dead connection. gRPC pings at most every 10 s,
	// and etcd closes connections that ping more often than every 5 s.
	keepAliveTime    = 10 * time.Second
	keepAliveTimeout = 3 * time.Second

	// authKeepAliveTimeout replaces keepAliveTimeout for clients with a password. An etcd that is busy checking passwords
	// responds to pings late, by up to a third of the time for the whole backlog, and closing the connection loses the
	// authentication.
	//
	// gRPC also makes it the socket's TCP_USER_TIMEOUT, so a connection that a NAT has silently forgotten costs the
	// lease. But with a short one, a brief network outage closes all connections, and the whole fleet authenticates
	// again.
	authKeepAliveTimeout = 40 * time.Second

	// authTimeout is the minimum dial timeout for a member with a password, which retries anyway. It is long because a
	// whole fleet may authenticate concurrently, and etcd completes every authentication that it has started.
	authTimeout = 2 * time.Minute

	// The backoff between connection attempts.
	minRetryDelay = 100 * time.Millisecond
	maxRetryDelay = time.Second

	// copyReadAfter is how long Open waits for its read before it sends copies to the other nodes.
	copyReadAfter = time.Second

	// warnDelay is how long Open waits for etcd before it logs a diagnosis.
	warnDelay = time.Second
)

// Connection is a connection to an etcd that Tenure can use.
type Connection struct {
	// Client is the etcd client. Closing it also stops the monitor.
	Client *clientv3.Client

	// Revision is etcd's revision when Open checked it.
	Revision int64

	settings Settings
	tls      func() *tls.Config // returns the current configuration, or nil for a connection without TLS
	log      *zap.Logger

	pin    pin
	chosen endpointStatus // the response by which Open has chosen the cluster

	// failure is the error of the latest attempt to connect that did not merely time out.
	failure atomic.Pointer[error]

	// tooSmall maps an endpoint to the reason why its cluster was not chosen, see [Connection.isLargeEnough].
	tooSmall sync.Map

	warning sync.Once // see warn

	expiryWarnings expiryWarnings // shared by all attempts of one Open
}

// Open connects to the etcd cluster that most endpoints lead to. It checks that etcd responds within the dial timeout,
// that this user may read the prefix, and that the version is supported. Problems are returned as an [Error].
func Open(ctx context.Context, settings Settings, log *zap.Logger) (*Connection, error) {
	// A program passes the context of its Run here too.
	ctx = etcdrpc.WithoutMetadata(ctx)

	if err := settings.check(); err != nil {
		return nil, err
	}

	settings.AuthFailures = cmp.Or(settings.AuthFailures, new(authfail.Log))
	warnings := expiryWarnings{}

	for {
		c := &Connection{settings: settings, log: log, expiryWarnings: warnings}
		err := c.connect(ctx)
		if err == nil {
			return c, nil
		}

		// Other errors, such as a wrong password, do not go away by waiting.
		mayRetry := settings.Wait && errors.Is(err, tenure.ErrUnreachable)
		if !mayRetry || !background.Pause(ctx, minRetryDelay) {
			return nil, err
		}
	}
}

// connect creates and verifies the client, and tries that until the dial timeout.
func (c *Connection) connect(ctx context.Context) error {
	if err := c.loadTLS(); err != nil {
		return err
	}

	c.checkCertificate(time.Now())

	password, err := reloading(c.log, c.settings.password)
	if err != nil {
		return err
	}

	timeout := c.settings.DialTimeout
	if c.settings.Wait && c.settings.User != "" {
		timeout = max(timeout, authTimeout)
	}

	bounded, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	stopWarning := c.warnIfSlow(bounded)
	defer stopWarning()

	if err := c.awaitEtcd(bounded, password, timeout); err != nil {
		// The probes of explain would fail too, and blame etcd for the cancellation.
		if ctx.Err() != nil {
			return err
		}

		return c.explain(ctx, err)
	}

	if !c.settings.Unmonitored {
		// The first listing happens now, while etcd is known to respond. If the only configured endpoint failed before
		// it, the monitor could never learn the other nodes' addresses.
		m := newMonitor(c)
		m.listNodes(bounded)
		stop := background.Start(context.WithoutCancel(ctx), m.run)
		c.Client.Lease = monitorHook{Lease: c.Client.Lease, monitor: m, stop: stop}
	}

	return nil
}

// awaitEtcd sets c.Client to a client that etcd has served. It retries until ctx is canceled, unless etcd rejects the
// client, or is not supported. Requests wait for a connection by themselves, but a proxy can fail them immediately.
func (c *Connection) awaitEtcd(ctx context.Context, password func() string, dialTimeout time.Duration) error {
	backoff := retry.NewBackoff(minRetryDelay, maxRetryDelay)

	for {
		err := c.createClient(ctx, password, dialTimeout)
		if err == nil {
			if err = c.verify(ctx); err == nil {
				return nil
			}

			// The client has written nothing, so an error from closing it does not matter.
			_ = c.Client.Close()
		}

		if errors.Is(err, tenure.ErrUnsupported) || c.settings.Rejection(err) != nil {
			return err
		}

		if ctx.Err() == nil {
			c.failure.Store(&err)
		}

		if backoff.Wait(ctx) != nil {
			return fmt.Errorf("%w: %w", ctx.Err(), err)
		}
	}
}

// loadTLS reads the certificates, if any, and sets c.tls.
func (c *Connection) loadTLS() (err error) {
	if !c.settings.usesTLS() {
		c.tls = func() *tls.Config { return nil }
		return nil
	}

	c.tls, err = reloading(c.log, c.settings.tlsConfig)
	return err
}

// route returns the option by which gRPC reaches an address.
func (c *Connection) route() grpc.DialOption { //nolint:ireturn // gRPC defines the type.
	if c.settings.Dial != nil {
		return grpc.WithContextDialer(c.settings.Dial)
	}

	// Bypass HTTPS_PROXY, which is meant for the Internet. gRPC would use it even for an etcd on the local network.
	return grpc.WithNoProxy()
}

func (c *Connection) dialOptions() []grpc.DialOption {
	options := append(etcdrpc.DialOptions(), c.route())

	// This overrides the scheme of each endpoint, so even an address that an etcd node advertises with http:// gets TLS.
	transport := insecure.NewCredentials()
	if c.settings.usesTLS() {
		transport = reloadingCredentials{TransportCredentials: credentials.NewTLS(c.tls()), latest: c.tls}
	}

	if c.settings.exposesCredentials() {
		transport = remoteCredentials{TransportCredentials: transport, configured: c.settings.Endpoints}
	}

	return append(options, c.pin.dialOptions(transport)...)
}

// createClient sets c.Client. If the client has a password, it also authenticates, for as long as ctx allows.
func (c *Connection) createClient(ctx context.Context, password func() string, dialTimeout time.Duration) (err error) {
	pingTimeout := keepAliveTimeout
	if c.settings.User != "" {
		pingTimeout = authKeepAliveTimeout
	}

	// clientv3.New authenticates with the context that the client then keeps for life. With ctx itself, the client would
	// stop working at the dial timeout. Without it, the caller could not interrupt New. So ctx cancels that context only
	// until New returns.
	lifetime, cancel := context.WithCancel(cmp.Or(c.settings.Values, context.Background()))
	detach := context.AfterFunc(ctx, cancel)
	c.Client, err = clientv3.New(clientv3.Config{
		Endpoints:            c.settings.Endpoints,
		TLS:                  c.tls(),
		Username:             c.settings.User,
		Password:             password(),
		Context:              lifetime,
		DialTimeout:          dialTimeout,
		DialKeepAliveTime:    keepAliveTime,
		DialKeepAliveTimeout: pingTimeout,
		DialOptions:          c.dialOptions(),
		// The client would log every retry of every request. The callers log what matters.
		Logger: zap.NewNop(),
	})

	detach()
	if err != nil {
		cancel()
		return err //nolint:wrapcheck // explain adds the context.
	}

	c.Client.Auth = &authenticator{Auth: c.Client.Auth, password: password, failures: c.settings.AuthFailures}
	return nil
}

// monitorHook attaches the monitor to the client, and makes the client's Close wait for it. The client offers no hook,
// but it closes its Lease before its connection.
type monitorHook struct {
	clientv3.Lease

	monitor *monitor
	stop    func()
}

// Close implements [clientv3.Lease].
func (h monitorHook) Close() error {
	h.stop()
	return h.Lease.Close() //nolint:wrapcheck // The client expects its own errors.
}

// IsStranded implements [etcdrpc.Pinned].
func (h monitorHook) IsStranded() bool { return h.monitor.isStranded.Load() }

// ForeignEndpoints returns how many of a client's configured endpoints have led to another cluster at the latest probe.
// It returns 0 for a client without a monitor.
func ForeignEndpoints(client *clientv3.Client) int {
	if hook, ok := client.Lease.(monitorHook); ok {
		return int(hook.monitor.foreignEndpoints.Load())
	}

	return 0
}

// reloadingCredentials are transport credentials that use the latest certificates for each connection.
type reloadingCredentials struct {
	credentials.TransportCredentials

	latest func() *tls.Config
}

// ClientHandshake implements [credentials.TransportCredentials]. gRPC calls it for each connection.
func (c reloadingCredentials) ClientHandshake(
	ctx context.Context, authority string, conn net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	return credentials.NewTLS(c.latest()).ClientHandshake(ctx, authority, conn) //nolint:wrapcheck // It is for gRPC.
}

// Clone implements [credentials.TransportCredentials].
func (c reloadingCredentials) Clone() credentials.TransportCredentials { return c }

// authenticator makes the client authenticate with the current password instead of the one it was created with.
type authenticator struct {
	clientv3.Auth

	password func() string
	failures *authfail.Log
}

// AuthFailures implements [authfail.Reporter].
func (a *authenticator) AuthFailures() *authfail.Log { return a.failures }

// Authenticate implements [clientv3.Auth]. The client calls it when it needs a token.
func (a *authenticator) Authenticate(ctx context.Context, user, _ string) (*clientv3.AuthenticateResponse, error) {
	return a.Auth.Authenticate(ctx, user, a.password()) //nolint:wrapcheck // The client expects its own errors.
}

// warnIfSlow logs a diagnosis of the endpoints if connecting takes longer than warnDelay. Open keeps waiting, because
// etcd may be about to start. The caller must call stop.
func (c *Connection) warnIfSlow(ctx context.Context) (stop func()) {
	return background.Start(ctx, func(ctx context.Context) {
		if !background.Pause(ctx, warnDelay) {
			return
		}

		if reasons, rejected := c.diagnose(ctx, nil, c.settings.Endpoints); ctx.Err() == nil {
			c.warn(reasons, rejected)
		}
	})
}

// warn logs a diagnosis, once for each dial timeout.
func (c *Connection) warn(reasons []string, rejected error) {
	c.warning.Do(func() {
		c.log.Warn("etcd does not respond yet (will retry)", zap.Strings("reasons", reasons), zap.Error(rejected))
	})
}

// verify chooses the cluster, and makes a linearizable read.
func (c *Connection) verify(ctx context.Context) error {
	chosen, err := c.chooseCluster(ctx)
	if err != nil {
		return err
	}

	advice, err := CheckVersion(chosen.endpoint, chosen.status.Version)
	if err != nil {
		return err
	}

	if advice != "" {
		c.log.Warn(advice)
	}

	// Without the monitor, nothing could move the pin to a cluster that replaces this one.
	if !c.settings.Unmonitored {
		c.pin.set(c.Client.ActiveConnection(), chosen.status.Header)
	}

	c.chosen = chosen
	c.Revision = chosen.status.Header.Revision

	// A new client knows no sick node yet, and this read has the whole dial timeout.
	awaitCopies := func(ctx context.Context) error { return retry.Sleep(ctx, copyReadAfter) }
	read := func(ctx context.Context) (struct{}, error) { return struct{}{}, c.read(ctx) }
	if _, _, err := etcdrpc.Hedge(ctx, awaitCopies, read); err != nil {
		return err
	}

	c.log.Info("connected to etcd", zap.Strings("endpoints", c.settings.Endpoints),
		zap.String("version", chosen.status.Version), zap.String("prefix", c.settings.Prefix))
	return nil
}

// read makes a linearizable read under the prefix. It fails without a quorum, or if this user may not read the prefix.
func (c *Connection) read(ctx context.Context) error {
	prefix := c.settings.Prefix + "/"
	_, err := c.Client.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithLimit(1), clientv3.WithKeysOnly())
	if err != nil {
		return fmt.Errorf("read %s: %w", prefix, err)
	}

	return nil
}

// endpointStatus is the status of an endpoint, or the reason why Tenure cannot use it.
type endpointStatus struct {
	endpoint string
	status   *clientv3.StatusResponse
	err      error
}

// requestStatus requests the status of all endpoints concurrently. It closes the channel after the last result.
func (c *Connection) requestStatus(ctx context.Context, endpoints []string) <-chan endpointStatus {
	results := make(chan endpointStatus, len(endpoints))

	var requests sync.WaitGroup
	for _, endpoint := range endpoints {
		requests.Go(func() {
			status, err := c.Client.Status(ctx, endpoint)
			switch {
			case errors.Is(err, rpctypes.ErrPermissionDenied):
				// No permission on the prefix would help. The version itself is in the status that we did not get.
				err = c.settings.problem(tenure.ErrUnsupported,
					endpoint+" reports its status only to root, as etcd 3.6.0 to 3.6.11 do",
					"Upgrade etcd to 3.6.18 or newer. Do not connect as root instead.")
			case err != nil:
				err = fmt.Errorf("%s does not respond: %w", endpoint, err)
			case status.Header.GetClusterId() == 0:
				err = c.settings.problem(tenure.ErrUnsupported,
					endpoint+" is kine (k3s) and not etcd: it lacks the transactions and leases that Tenure needs",
					"Use the endpoints of a real etcd. docs/etcd.md#endpoints lists the supported kinds.")
			case status.IsLearner:
				err = c.settings.problem(tenure.ErrUnsupported, endpoint+" is a learner, and a learner serves no requests",
					"List voting etcd nodes in --endpoints (see etcdctl member list), or promote this one: "+
						"etcdctl member promote ID")
			}

			results <- endpointStatus{endpoint: endpoint, status: status, err: err}
		})
	}

	go func() {
		requests.Wait()
		close(results)
	}()

	return results
}
