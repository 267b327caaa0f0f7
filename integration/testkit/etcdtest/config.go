package etcdtest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/gofrs/flock"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
)

// Option changes an etcd node's configuration before it starts.
type Option func(*embed.Config)

// Defaults restores etcd's default timing (100 ms heartbeats and a 1 s election timeout, so the minimum lease TTL is 2
// s) and enables fsync.
func Defaults(cfg *embed.Config) {
	defaults := embed.NewConfig()
	cfg.TickMs, cfg.ElectionMs, cfg.UnsafeNoFsync = defaults.TickMs, defaults.ElectionMs, false
}

// Alone makes a node without data form a cluster of its own.
func Alone(cfg *embed.Config) {
	cfg.InitialCluster = cfg.Name + "=" + cfg.AdvertisePeerUrls[0].String()
}

// NewClusterID makes nodes without data form a cluster with another ID than before.
func NewClusterID(cfg *embed.Config) { cfg.InitialClusterToken += "-new" }

// TLS makes the nodes serve their clients with a self-signed certificate, and require the same certificate of them.
// Their clients need it in their configuration.
func TLS(certFile, keyFile string) Option {
	return func(cfg *embed.Config) {
		cfg.ClientTLSInfo.CertFile = certFile
		cfg.ClientTLSInfo.KeyFile = keyFile
		cfg.ClientTLSInfo.TrustedCAFile = certFile
		cfg.ClientTLSInfo.ClientCertAuth = true

		// The advertised URLs are the same slice.
		cfg.ListenClientUrls[0].Scheme = "https"
	}
}

// configure returns the configurations for a new cluster of n nodes.
func configure(tb testing.TB, n int, options []Option) []*embed.Config {
	tb.Helper()
	dir := tb.TempDir()
	cfgs := make([]*embed.Config, n)
	cluster := make([]string, n)
	for i := range cfgs {
		cfg := embed.NewConfig()
		cfg.Name = fmt.Sprintf("member%d", i)
		cfg.Dir = filepath.Join(dir, cfg.Name)
		cfg.InitialClusterToken = filepath.Base(filepath.Dir(dir)) + filepath.Base(dir)
		cfg.ListenClientUrls = []url.URL{{Scheme: "http", Host: FreeAddress(tb)}}
		cfg.ListenPeerUrls = []url.URL{{Scheme: "http", Host: FreeAddress(tb)}}
		cfg.AdvertiseClientUrls, cfg.AdvertisePeerUrls = cfg.ListenClientUrls, cfg.ListenPeerUrls
		cfg.UnsafeNoFsync = true
		cfg.TickMs, cfg.ElectionMs = 10, 100
		if n > 1 {
			// With shorter timeouts, followers on a busy machine start elections even though the leader is alive.
			cfg.TickMs, cfg.ElectionMs = 50, 500
		}
		cfg.EnableGRPCGateway = false
		cfg.BcryptCost = 4
		cfg.ZapLoggerBuilder = embed.NewZapLoggerBuilder(zap.NewNop())
		cfgs[i] = cfg
	}
	for i, cfg := range cfgs {
		for _, option := range options {
			option(cfg)
		}
		cluster[i] = cfg.Name + "=" + cfg.AdvertisePeerUrls[0].String()
	}
	for _, cfg := range cfgs {
		cfg.InitialCluster = strings.Join(cluster, ",")
	}
	return cfgs
}

// FreeAddress returns 127.0.0.1 with an unused port. The port stays reserved until the test ends: it is below the
// ephemeral range, and a file lock keeps other test processes from using it.
func FreeAddress(tb testing.TB) string {
	tb.Helper()

	// Each user needs a directory of their own, for example after "sudo make cluster".
	locks := filepath.Join(os.TempDir(), "etcdtest-ports-"+strconv.Itoa(os.Getuid()))
	if err := os.MkdirAll(locks, 0o700); err != nil {
		tb.Fatalf("etcdtest: reserve a port: %v", err)
	}
	var errs []error
	for range 100 {
		port := strconv.Itoa(10000 + rand.N(22000))
		lock := flock.New(filepath.Join(locks, port))
		if locked, err := lock.TryLock(); !locked {
			errs = append(errs, errors.Join(errors.New("port "+port+" is reserved"), err))
			continue
		}
		address := net.JoinHostPort("127.0.0.1", port)
		listener, err := net.Listen("tcp", address)
		if err != nil {
			errs = append(errs, err, lock.Unlock())
			continue
		}
		tb.Cleanup(func() { _ = lock.Unlock() }) // after the nodes have stopped
		if err := listener.Close(); err != nil {
			tb.Fatalf("etcdtest: free a port: %v", err)
		}
		return address
	}
	tb.Fatalf("etcdtest: find a free port: %v", errors.Join(errs...))
	return ""
}
