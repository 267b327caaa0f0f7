package devetcd

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"syscall"
	"time"
	"uuid"

	"github.com/gofrs/flock"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap/zapcore"

	"github.com/tenure-go/tenure/internal/background"
)

const (
	// DefaultLinger is how long the server keeps running after its last client exits, so that consecutive commands share
	// one server.
	DefaultLinger = 5 * time.Second

	clientsInterval = 100 * time.Millisecond
	readyTimeout    = time.Minute

	// quota is the maximum size of the database in bytes. etcd's default of 2 GiB is a lot for a laptop, and a
	// development fleet needs far less, because the history is compacted every few minutes.
	quota = 512 << 20
)

// ErrInUse means that another server is using the directory.
var ErrInUse = errors.New("another etcd serves the --dev data directory")

// Serve runs the directory's etcd until it has had no clients for the linger, or until ctx is canceled.
func Serve(ctx context.Context, dir string, linger time.Duration) (err error) {
	// Only this user may access the socket and files.
	previousUmask := syscall.Umask(0o077)
	defer syscall.Umask(previousUmask)

	f := folder(dir)
	if err := f.create(); err != nil {
		return err
	}

	server := f.lock("server")

	// A client holds this lock for a moment when it checks for a server. If we tried only once, we could mistake that
	// client for another server.
	waiting, cancel := context.WithTimeout(ctx, 10*lockInterval)
	defer cancel()

	_, err = server.TryLockContext(waiting, lockInterval)
	switch {
	case ctx.Err() != nil:
		return nil
	case errors.Is(err, context.DeadlineExceeded):
		return ErrInUse
	case err != nil:
		return fmt.Errorf("lock the --dev data directory: %w", err)
	}

	// This runs last: etcd must have closed its data before the next server starts.
	defer func() { err = errors.Join(err, server.Unlock()) }()

	// awaitUnused acquires this lock. If we released it before etcd has closed, a client could connect to a server that
	// is stopping.
	clients := f.lock("clients")
	defer func() { err = errors.Join(err, clients.Unlock()) }()

	// etcd listens before it is ready, and clients take a successful dial for readiness. The socket therefore gets its
	// final name only once etcd is ready.
	starting := f.path("new")
	etcd, err := Embed(ctx, f.path("data"), starting, func(c *embed.Config) {
		// This leaves only gRPC on the socket that [Session.Forward] exposes. etcd's HTTP endpoints would be open to every
		// website in the user's browser.
		c.ListenClientHttpUrls = []url.URL{{Scheme: "unix", Path: f.path("http")}}
		c.AutoCompactionMode = embed.CompactorModePeriodic
		c.AutoCompactionRetention = "5m"
		c.QuotaBackendBytes = quota
		c.LogOutputs = []string{f.logFile()}
		c.LogLevel = zapcore.ErrorLevel.String()
	})

	if ctx.Err() != nil {
		// Cancellation is not an error.
		return nil
	}

	if err != nil {
		return err
	}

	defer etcd.Close()

	if err := os.Rename(starting, f.socket()); err != nil {
		return fmt.Errorf("rename the socket of the --dev etcd: %w", err)
	}

	return awaitUnused(ctx, clients, linger, etcd.Err())
}

// awaitUnused waits until no client has held the clients lock for the linger, and keeps the lock. It also returns nil
// when ctx is canceled.
func awaitUnused(ctx context.Context, clients *flock.Flock, linger time.Duration, failed <-chan error) error {
	lastUsed := time.Now()
	for background.Pause(ctx, clientsInterval) {
		if len(failed) > 0 {
			return fmt.Errorf("the embedded etcd stopped: %w", <-failed)
		}

		unused, err := clients.TryLock()
		if err != nil {
			return fmt.Errorf("check for clients: %w", err)
		}

		if !unused {
			lastUsed = time.Now()
			continue
		}

		if time.Since(lastUsed) >= linger {
			return nil
		}

		// New clients must be able to connect during the linger.
		if err := clients.Unlock(); err != nil {
			return fmt.Errorf("check for clients: %w", err)
		}
	}

	return nil
}

// Embed starts a single-node etcd in this process, listening only on a Unix socket. It returns once etcd is ready.
func Embed(ctx context.Context, dir, socket string, configure func(*embed.Config)) (*embed.Etcd, error) {
	c := embed.NewConfig()
	c.Name = "tenure-dev"
	c.Dir = dir
	c.ListenClientUrls = []url.URL{{Scheme: "unix", Path: socket}}
	c.AdvertiseClientUrls = c.ListenClientUrls

	// A website in the user's browser could send requests to it.
	c.EnableGRPCGateway = false

	// Other users of the machine could connect to the port.
	c.ListenPeerUrls = nil
	c.AdvertisePeerUrls = []url.URL{{Scheme: "http", Host: "127.0.0.1:0"}}
	c.InitialCluster = c.InitialClusterFromName(c.Name)

	// etcd uses the token only for new data. It makes the cluster ID unique.
	c.InitialClusterToken = uuid.New().String()

	configure(c)

	etcd, err := embed.StartEtcd(c)
	if err != nil {
		return nil, fmt.Errorf("start the embedded etcd: %w", err)
	}

	select {
	case <-etcd.Server.ReadyNotify():
		return etcd, nil
	case err = <-etcd.Err():
		err = fmt.Errorf("the embedded etcd stopped: %w", err)
	case <-time.After(readyTimeout):
		err = fmt.Errorf("the embedded etcd was not ready within %v", readyTimeout)
	case <-ctx.Done():
		err = ctx.Err()
	}

	etcd.Close()
	return nil, err
}
