package etcdtest

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

// statusTimeout bounds a status request, because a paused etcd node never responds.
const statusTimeout = time.Second

// NewClient returns a client that logs nothing, and closes it when the test ends.
func NewClient(tb testing.TB, endpoints []string, changes ...func(*clientv3.Config)) *clientv3.Client {
	tb.Helper()
	cfg := clientv3.Config{
		Endpoints: endpoints, Logger: zap.NewNop(),
		// With gRPC's default backoff, a client may lose its lease before it reconnects to an etcd that is back.
		DialOptions: []grpc.DialOption{grpc.WithConnectParams(grpc.ConnectParams{
			Backoff: backoff.Config{
				BaseDelay: 50 * time.Millisecond, Multiplier: backoff.DefaultConfig.Multiplier,
				Jitter: backoff.DefaultConfig.Jitter, MaxDelay: 500 * time.Millisecond,
			},
			MinConnectTimeout: 5 * time.Second,
		})},
	}
	for _, change := range changes {
		change(&cfg)
	}
	client, err := clientv3.New(cfg)
	if err != nil {
		tb.Fatalf("etcdtest: new client: %v", err)
	}
	tb.Cleanup(func() {
		_ = client.Close() // fails if the test closed it already
	})
	return client
}

// nodes is the client's view of an etcd cluster.
type nodes struct {
	tb        testing.TB
	endpoints []string
}

// Endpoints returns the client URLs of all etcd nodes.
func (m *nodes) Endpoints() []string { return slices.Clone(m.endpoints) }

// Client returns a client for all etcd nodes, and closes it when tb ends.
func (m *nodes) Client(tb testing.TB, changes ...func(*clientv3.Config)) *clientv3.Client {
	tb.Helper()
	return NewClient(tb, m.endpoints, changes...)
}

// Leader waits until there is a leader and returns its index.
func (m *nodes) Leader() int {
	m.tb.Helper()
	client, err := clientv3.New(clientv3.Config{Endpoints: m.endpoints, Logger: zap.NewNop()})
	if err != nil {
		m.tb.Fatalf("etcdtest: new client: %v", err)
	}
	defer func() { _ = client.Close() }()
	leader := -1
	if err := await(nil, func() bool {
		leader = findLeader(client)
		return leader >= 0
	}); err != nil {
		m.tb.Fatalf("etcdtest: no leader: %v", err)
	}
	return leader
}

var (
	errExited   = errors.New("the process has exited")
	errNotReady = errors.New("not ready")
)

// await polls until ready returns true. It fails if exited is closed first, or after startTimeout.
func await(exited <-chan struct{}, ready func() bool) error {
	poll := time.NewTicker(20 * time.Millisecond)
	defer poll.Stop()
	timeout := time.After(startTimeout)
	for !ready() {
		select {
		case <-poll.C:
		case <-exited:
			return errExited
		case <-timeout:
			return fmt.Errorf("%w after %v", errNotReady, startTimeout)
		}
	}
	return nil
}

// isHealthy reports whether an etcd node is serving requests, which requires a quorum.
func isHealthy(cfg *embed.Config) bool {
	secure, err := cfg.ClientTLSInfo.ClientConfig()
	if err != nil {
		return false
	}

	transport := &http.Transport{DisableKeepAlives: true, TLSClientConfig: secure}
	client := http.Client{Timeout: statusTimeout, Transport: transport}
	response, err := client.Get(cfg.ListenClientUrls[0].String() + "/health?exclude=NOSPACE&exclude=CORRUPT")
	return err == nil && response.Body.Close() == nil && response.StatusCode == http.StatusOK
}

// findLeader returns the index of the etcd node that claims leadership with the highest Raft term, or -1.
func findLeader(client *clientv3.Client) int {
	ctx, cancel := context.WithTimeout(context.Background(), statusTimeout)
	defer cancel()
	statuses := make([]*clientv3.StatusResponse, len(client.Endpoints()))
	var requests sync.WaitGroup
	for i, endpoint := range client.Endpoints() {
		requests.Go(func() {
			if status, err := client.Status(ctx, endpoint); err == nil {
				statuses[i] = status
			}
		})
	}
	requests.Wait()
	leader, raftTerm := -1, uint64(0)
	for i, status := range statuses {
		if status != nil && status.Leader == status.Header.MemberId && status.RaftTerm > raftTerm {
			leader, raftTerm = i, status.RaftTerm
		}
	}
	return leader
}
