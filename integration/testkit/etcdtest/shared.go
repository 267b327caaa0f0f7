package etcdtest

import (
	"errors"
	"fmt"
	"log"
	"net/url"
	"os"
	"sync"

	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
)

// shared is the etcd that [Shared] returns. Run stops it.
var shared sharedServer

type sharedServer struct {
	start  sync.Once
	dir    string
	server *embed.Etcd
	err    error
}

// Shared returns the endpoint (host and port) of an etcd that all tests and examples of a package share. It runs until
// the package's tests have finished. Each test must write under its own key prefix and must not disrupt the server. It
// uses etcd's default timing, so the minimum lease TTL is 2 s. Shared panics if etcd does not start, because examples
// have no testing.TB.
func Shared() []string {
	shared.start.Do(func() { shared.err = shared.run() })
	if shared.err != nil {
		log.Panic("etcdtest: start the shared etcd: ", shared.err)
	}
	return []string{shared.server.Clients[0].Addr().String()}
}

func (s *sharedServer) run() (err error) {
	if s.dir, err = os.MkdirTemp("", "etcdtest-shared-"); err != nil {
		return fmt.Errorf("create a directory: %w", err)
	}
	s.server, err = Launch(s.dir)
	return err
}

// Launch starts an embedded etcd on a free port of 127.0.0.1, for programs that are not tests. The caller must close it
// and delete dir.
func Launch(dir string) (*embed.Etcd, error) {
	cfg := embed.NewConfig()
	cfg.Dir, cfg.UnsafeNoFsync = dir, true
	anyPort := []url.URL{{Scheme: "http", Host: "127.0.0.1:0"}}
	cfg.ListenClientUrls, cfg.ListenPeerUrls = anyPort, anyPort
	cfg.EnableGRPCGateway = false
	cfg.ZapLoggerBuilder = embed.NewZapLoggerBuilder(zap.NewNop())
	server, err := embed.StartEtcd(cfg)
	if err != nil {
		return nil, err
	}
	select {
	case <-server.Server.ReadyNotify():
		return server, nil
	case err := <-server.Err():
		server.Close()
		return nil, err
	}
}

func (s *sharedServer) stop() error {
	if s.server != nil {
		s.server.Close()
	}
	if s.dir == "" {
		return nil
	}
	return errors.Join(s.err, os.RemoveAll(s.dir))
}
