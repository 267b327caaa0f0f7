package etcdtest

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"golang.org/x/sync/errgroup"
)

const (
	startTimeout  = time.Minute
	maxStartTries = 5
)

// Cluster is an etcd cluster whose nodes run in the test process.
type Cluster struct {
	nodes

	all []*Node
}

// Start runs a single-node etcd until the test ends.
func Start(tb testing.TB, options ...Option) *Cluster {
	tb.Helper()
	return StartCluster(tb, 1, options...)
}

// StartCluster runs an etcd cluster of n nodes until the test ends.
func StartCluster(tb testing.TB, n int, options ...Option) *Cluster {
	tb.Helper()
	c := &Cluster{nodes: nodes{tb: tb}}
	// The directory must be removed after the nodes have stopped: etcd exits the process if its files are missing.
	tb.TempDir()
	tb.Cleanup(c.stop)
	for try := 1; ; try++ {
		c.endpoints, c.all = nil, nil
		var group errgroup.Group
		for _, cfg := range configure(tb, n, options) {
			group.Go(c.add(cfg).start)
		}
		err := group.Wait()
		if err == nil {
			return c
		}
		c.stop()
		if !errors.Is(err, syscall.EADDRINUSE) || try == maxStartTries {
			tb.Fatalf("etcdtest: start etcd: %v", err)
		}
	}
}

func (c *Cluster) add(cfg *embed.Config) *Node {
	m := &Node{tb: c.tb, cfg: cfg}
	c.all, c.endpoints = append(c.all, m), append(c.endpoints, m.Endpoint())
	return m
}

// stop stops all etcd nodes, the leader last. A stopping leader first transfers leadership, which takes a long time if
// the recipient is stopping too.
func (c *Cluster) stop() {
	var stopping sync.WaitGroup
	var leaders []*Node
	for _, m := range c.all {
		if m.isLeader() {
			leaders = append(leaders, m)
		} else {
			stopping.Go(m.Stop)
		}
	}
	stopping.Wait()
	for _, m := range leaders {
		m.Stop()
	}
}

// Node returns the i-th etcd node.
func (c *Cluster) Node(i int) *Node {
	return c.all[i]
}

// Node is an etcd node.
type Node struct {
	tb     testing.TB
	cfg    *embed.Config
	server *embed.Etcd
}

// Endpoint returns the node's client URL.
func (m *Node) Endpoint() string {
	return m.cfg.ListenClientUrls[0].String()
}

// Address returns the host and port of the node's client URL.
func (m *Node) Address() string {
	return m.cfg.ListenClientUrls[0].Host
}

// Server returns the running server.
func (m *Node) Server() *embed.Etcd {
	return m.server
}

// Stop stops the node. Calling it again has no effect.
func (m *Node) Stop() {
	if m.server != nil {
		m.server.Close()
		m.server = nil
	}
}

func (m *Node) isLeader() bool {
	return m.server != nil && m.server.Server.Leader() == m.server.Server.MemberID()
}

// Restart stops the node if it is running, and starts it again with the same data and ports.
func (m *Node) Restart() {
	m.tb.Helper()
	m.Stop()
	if err := m.start(); err != nil {
		m.tb.Fatalf("etcdtest: restart etcd: %v", err)
	}
}

func (m *Node) start() error {
	cfg := *m.cfg
	server, err := embed.StartEtcd(&cfg)
	if err != nil {
		return err
	}
	m.server = server
	select {
	case <-server.Server.ReadyNotify():
		return nil
	case err := <-server.Err():
		return err
	case <-time.After(startTimeout):
		return fmt.Errorf("%s not ready after %v", cfg.Name, startTimeout)
	}
}

// AddLearner adds a learner, a non-voting etcd node, and runs it until the test ends.
func (c *Cluster) AddLearner(options ...Option) *Node {
	c.tb.Helper()
	first := c.all[0].cfg

	cfg := configure(c.tb, 1, options)[0]
	cfg.Name = "learner" + cfg.ListenPeerUrls[0].Port()
	cfg.InitialClusterToken = first.InitialClusterToken
	cfg.ClusterState = embed.ClusterStateFlagExisting
	cfg.TickMs = first.TickMs
	cfg.ElectionMs = first.ElectionMs

	peer := cfg.AdvertisePeerUrls[0].String()
	cfg.InitialCluster = cfg.Name + "=" + peer
	for _, other := range c.all {
		cfg.InitialCluster += "," + other.cfg.Name + "=" + other.cfg.AdvertisePeerUrls[0].String()
	}

	_, err := c.Client(c.tb).MemberAddAsLearner(c.tb.Context(), []string{peer})
	require.NoError(c.tb, err, "add a learner")

	// The new node compares its list with that of any other.
	c.awaitAll(func(m *Node) bool { return len(m.server.Server.Cluster().Members()) == len(c.all)+1 })

	// Its directory is removed before the cluster's cleanup runs.
	m := c.add(cfg)
	c.tb.Cleanup(c.stop)
	require.NoError(c.tb, m.start(), "start a learner")

	return m
}

// ReplaceOldest adds a voting node at new addresses, and then removes the first node.
func (c *Cluster) ReplaceOldest(options ...Option) *Node {
	c.tb.Helper()
	ctx := c.tb.Context()

	// etcd refuses the promotion until the learner has caught up.
	client := c.Client(c.tb)
	added := c.AddLearner(options...)
	require.Eventually(c.tb, func() bool {
		_, err := client.MemberPromote(ctx, uint64(added.server.Server.MemberID()))
		return err == nil
	}, startTimeout, 50*time.Millisecond, "promote the learner")
	c.awaitAll(func(m *Node) bool { return !m.server.Server.IsLearner() })

	oldest := c.all[0]
	id := uint64(oldest.server.Server.MemberID())
	oldest.Stop()
	c.all = c.all[1:]
	c.endpoints = c.endpoints[1:]

	// A request can be lost while the others elect a leader.
	client = c.Client(c.tb)
	require.Eventually(c.tb, func() bool {
		bounded, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()

		_, err := client.MemberRemove(bounded, id)
		return err == nil || errors.Is(err, rpctypes.ErrMemberNotFound)
	}, startTimeout, 50*time.Millisecond, "remove the oldest node")

	return added
}

// awaitAll waits until a condition holds for each running node.
func (c *Cluster) awaitAll(holds func(*Node) bool) {
	c.tb.Helper()

	for _, m := range c.all {
		require.Eventually(c.tb, func() bool { return m.server == nil || holds(m) }, startTimeout, 10*time.Millisecond)
	}
}

// filler is the key that FillUp writes.
const filler = "/filler"

// FillUp writes until the cluster is out of space. Start the cluster with a small quota.
func (c *Cluster) FillUp(tb testing.TB) {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), time.Minute)
	defer cancel()
	client, value := c.Client(tb), strings.Repeat("x", 16<<10)
	var err error
	for err == nil {
		_, err = client.Put(ctx, filler, value)
	}
	require.ErrorIs(tb, err, rpctypes.ErrNoSpace)
}

// FreeSpace frees space in a single-node cluster, as an operator would, and keeps clearing the NOSPACE alarm until the
// test ends. Clearing it once is not enough: a request that ran out of space earlier may still raise it.
func (c *Cluster) FreeSpace(tb testing.TB) {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), time.Minute)
	defer cancel()
	client := c.Client(tb)
	deleted, err := client.Delete(ctx, filler)
	require.NoError(tb, err)
	// WithCompactPhysical waits until etcd has removed the old revisions. Only then can Defragment free their space.
	_, err = client.Compact(ctx, deleted.Header.Revision, clientv3.WithCompactPhysical())
	require.NoError(tb, err)
	_, err = client.Defragment(ctx, c.Endpoints()[0])
	require.NoError(tb, err)
	disarm := func(ctx context.Context) error {
		_, err := client.AlarmDisarm(ctx, &clientv3.AlarmMember{})
		return err
	}
	require.NoError(tb, disarm(ctx))

	cleaning, stop := context.WithCancel(context.WithoutCancel(tb.Context()))
	stopped := make(chan error, 1)
	go func() {
		for {
			select {
			case <-cleaning.Done():
				stopped <- cleaning.Err()
				return
			case <-time.After(time.Second):
				if err := disarm(cleaning); err != nil {
					stopped <- err
					return
				}
			}
		}
	}()
	tb.Cleanup(func() {
		stop()
		if err := <-stopped; !errors.Is(err, context.Canceled) {
			tb.Errorf("etcdtest: clear etcd's alarm: %v", err)
		}
	})
}

// Grant is an etcd user and its permission.
type Grant struct {
	User       string
	Prefix     string // of the keys; "" grants nothing
	Permission clientv3.PermissionType
}

// EnableAuth creates root and the users of the grants, all with the same password, and enables authentication.
func EnableAuth(tb testing.TB, client *clientv3.Client, password string, grants ...Grant) {
	tb.Helper()
	ctx := tb.Context()
	for _, g := range append([]Grant{{User: "root"}}, grants...) {
		_, err := client.UserAdd(ctx, g.User, password)
		require.NoError(tb, err)
		_, err = client.RoleAdd(ctx, g.User)
		require.NoError(tb, err)
		_, err = client.UserGrantRole(ctx, g.User, g.User)
		require.NoError(tb, err)
		if g.Prefix != "" {
			_, err = client.RoleGrantPermission(ctx, g.User, g.Prefix, clientv3.GetPrefixRangeEnd(g.Prefix), g.Permission)
			require.NoError(tb, err)
		}
	}
	_, err := client.AuthEnable(ctx)
	require.NoError(tb, err)
}
