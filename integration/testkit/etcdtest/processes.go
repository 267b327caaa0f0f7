package etcdtest

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/child"
)

// memberEnv is the environment variable that holds the path of an etcd node's configuration file.
const memberEnv = "ETCDTEST_MEMBER"

// RunMember runs an etcd node and exits if [StartProcesses] started this process. Otherwise it returns immediately.
// Test binaries that use StartProcesses must call it first in their TestMain, as [Main] does.
func RunMember() {
	file := os.Getenv(memberEnv)
	if file == "" {
		return
	}
	if err := runMember(file); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

func runMember(file string) error {
	cfg, err := embed.ConfigFromFile(file)
	if err != nil {
		return fmt.Errorf("read the configuration: %w", err)
	}
	// Standard input reaches EOF when the parent closes it or exits for any reason.
	commands := make(chan string)
	go func() {
		defer close(commands)
		for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
			commands <- lines.Text()
		}
	}()
	terminated, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	server, err := embed.StartEtcd(cfg)
	if err != nil {
		return fmt.Errorf("start: %w", err)
	}
	for {
		select {
		case err := <-server.Err():
			return fmt.Errorf("serve: %w", err)
		case <-terminated.Done():
			server.Close()
			return nil
		case command, ok := <-commands:
			if !ok {
				return nil // without closing the server: no client is left
			}
			runCommand(server.Server, command)
		}
	}
}

// Commands for an etcd node's process. Each takes the name of a peer.
const (
	cutCommand  = "cut "
	healCommand = "mend "
)

func runCommand(server *etcdserver.EtcdServer, command string) {
	runStallCommand(server, command)

	for _, m := range server.Cluster().Members() {
		switch command {
		case cutCommand + m.Name:
			server.CutPeer(m.ID)
		case healCommand + m.Name:
			server.MendPeer(m.ID)
		}
	}
}

// Processes is an etcd cluster whose nodes run in separate processes.
type Processes struct {
	nodes

	all []*process
}

type process struct {
	cfg     *embed.Config
	command []string

	mu     sync.Mutex
	child  *child.Process // nil if it was killed
	stdin  io.WriteCloser
	stderr *strings.Builder
}

// StartProcesses runs an etcd cluster of n nodes in separate processes until the test ends. The test binary's TestMain
// must call [RunMember]. Options can change only these settings: timing, fsync, the Raft log's size, the limits on
// operations and request bytes, the quota, the kind and lifetime of tokens, the advertised URLs, those of the
// cluster's membership, and [TLS].
func StartProcesses(tb testing.TB, n int, options ...Option) *Processes {
	tb.Helper()
	binary, err := os.Executable()
	if err != nil {
		tb.Fatalf("etcdtest: find the test's binary: %v", err)
	}
	return StartProcessesOf(tb, binary, n, options...)
}

// StartProcessesOf is [StartProcesses] with another binary, which must call [RunMember] first.
func StartProcessesOf(tb testing.TB, binary string, n int, options ...Option) *Processes {
	tb.Helper()
	return startProcesses(tb, []string{binary}, n, options)
}

// StartEtcdBinary is [StartProcesses] with an etcd server binary of any version. Its nodes cannot be isolated.
func StartEtcdBinary(tb testing.TB, binary string, n int, options ...Option) *Processes {
	tb.Helper()
	return startProcesses(tb, []string{binary, "--config-file"}, n, options)
}

// startProcesses passes each node's configuration file both as the last argument and in the environment.
func startProcesses(tb testing.TB, command []string, n int, options []Option) *Processes {
	tb.Helper()

	// A node that runs the tests instead of etcd would start further nodes, without end.
	require.Empty(tb, os.Getenv(memberEnv), "this process should be an etcd node: call etcdtest.RunMember in TestMain")

	p := &Processes{nodes: nodes{tb: tb}}
	tb.TempDir() // It must be removed after the nodes have stopped.
	tb.Cleanup(p.killAll)
	for try := 1; ; try++ {
		p.endpoints, p.all = nil, nil
		for _, cfg := range configure(tb, n, options) {
			p.endpoints = append(p.endpoints, cfg.ListenClientUrls[0].String())
			p.all = append(p.all, &process{cfg: cfg, command: append(slices.Clone(command), writeConfig(tb, cfg))})
		}
		err := startAll(p.all)
		if err == nil {
			return p
		}
		p.killAll()

		// Very rarely, one node of a new cluster never becomes ready, although the others have a quorum. Only etcd's own
		// code has run by then, so that says nothing about the test. A second such start points to its configuration.
		isFirstHang := errors.Is(err, errNotReady) && try == 1
		isPortTaken := strings.Contains(err.Error(), syscall.EADDRINUSE.Error())
		if (!isFirstHang && !isPortTaken) || try == maxStartTries {
			tb.Fatalf("etcdtest: start etcd: %v", err)
		}

		tb.Logf("etcdtest: start etcd (will retry): %v", err)
	}
}

// writeConfig writes a node's configuration in the format of etcd's --config-file, and returns the path.
func writeConfig(tb testing.TB, cfg *embed.Config) string {
	tb.Helper()
	client, peer := cfg.ListenClientUrls[0].String(), cfg.ListenPeerUrls[0].String()
	encoded, err := json.Marshal(map[string]any{
		"name": cfg.Name, "data-dir": cfg.Dir, "log-level": "error", "enable-grpc-gateway": false,
		"initial-cluster": cfg.InitialCluster, "initial-cluster-token": cfg.InitialClusterToken,
		"initial-cluster-state": cfg.ClusterState, "strict-reconfig-check": cfg.StrictReconfigCheck,
		"listen-client-urls": client, "advertise-client-urls": cfg.AdvertiseClientUrls[0].String(),
		"listen-peer-urls": peer, "initial-advertise-peer-urls": cfg.AdvertisePeerUrls[0].String(),
		"heartbeat-interval": cfg.TickMs, "election-timeout": cfg.ElectionMs, "unsafe-no-fsync": cfg.UnsafeNoFsync,
		"max-txn-ops": cfg.MaxTxnOps, "max-request-bytes": cfg.MaxRequestBytes, "snapshot-count": cfg.SnapshotCount,
		"quota-backend-bytes": cfg.QuotaBackendBytes, "auth-token-ttl": cfg.AuthTokenTTL, "bcrypt-cost": cfg.BcryptCost,
		"auth-token": cfg.AuthToken, "snapshot-catchup-entries": cfg.SnapshotCatchUpEntries,
		"client-transport-security": map[string]any{
			"cert-file": cfg.ClientTLSInfo.CertFile, "key-file": cfg.ClientTLSInfo.KeyFile,
			"trusted-ca-file": cfg.ClientTLSInfo.TrustedCAFile, "client-cert-auth": cfg.ClientTLSInfo.ClientCertAuth,
		},
	})
	require.NoError(tb, err)
	file := cfg.Dir + ".json"
	require.NoError(tb, os.WriteFile(file, encoded, 0o600))
	return file
}

// startAll starts etcd nodes and waits until they have a quorum.
func startAll(all []*process) error {
	for _, m := range all {
		if err := m.start(); err != nil {
			return err
		}
	}
	for _, m := range all {
		err := await(m.child.Exited(), func() bool { return isHealthy(m.cfg) })
		if err != nil {
			return fmt.Errorf("%s: %w: %s", strings.Join(m.command, " "), err, m.quit())
		}
	}
	return nil
}

// quit ends the process, and returns its standard error. If it was still running, that shows where its goroutines were.
func (m *process) quit() string {
	_ = m.child.Signal(syscall.SIGQUIT) // fails if it has exited
	m.child.Wait()

	return m.stderr.String()
}

func (p *Processes) killAll() {
	for _, m := range p.all {
		m.kill()
	}
}

// Signal sends a signal to the i-th etcd node.
func (p *Processes) Signal(i int, signal os.Signal) {
	p.tb.Helper()
	p.all[i].signal(p.tb, signal)
}

func (m *process) signal(tb testing.TB, signal os.Signal) {
	tb.Helper()
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.child.Signal(signal); err != nil {
		tb.Fatalf("etcdtest: %v: exit status %d: %s", err, m.child.Wait(), m.stderr)
	}
}

// Isolate disconnects the i-th etcd node from its peers. Clients can still reach it. If the node is paused, this takes
// effect when it resumes. A restart reconnects it.
func (p *Processes) Isolate(i int) { p.commandPeers(i, cutCommand) }

// Heal reverts [Processes.Isolate].
func (p *Processes) Heal(i int) { p.commandPeers(i, healCommand) }

func (p *Processes) commandPeers(i int, command string) {
	for j := range p.all {
		if j != i {
			p.commandPair(i, j, command)
		}
	}
}

// CutLink disconnects two etcd nodes from each other, but not from the others.
func (p *Processes) CutLink(i, j int) { p.commandPair(i, j, cutCommand) }

// HealLink reverts [Processes.CutLink].
func (p *Processes) HealLink(i, j int) { p.commandPair(i, j, healCommand) }

func (p *Processes) commandPair(i, j int, command string) {
	p.all[i].sendCommand(command + p.all[j].cfg.Name)
	p.all[j].sendCommand(command + p.all[i].cfg.Name)
}

// sendCommand sends a command to the process if it is running.
func (m *process) sendCommand(command string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.child != nil {
		_, _ = io.WriteString(m.stdin, command+"\n") // fails if the process is exiting
	}
}

// Kill sends SIGKILL to the i-th etcd node and waits until it has exited. Calling it again has no effect.
func (p *Processes) Kill(i int) {
	p.all[i].kill()
}

// stopTimeout is how long Stop waits before it kills an etcd node.
const stopTimeout = 10 * time.Second

// Stop shuts down the i-th etcd node and waits until it has exited. A leader transfers leadership first. Stop kills a
// node that does not exit within stopTimeout.
func (p *Processes) Stop(i int) {
	p.tb.Helper()
	p.Signal(i, syscall.SIGTERM)
	select {
	case <-p.all[i].child.Exited():
	case <-time.After(stopTimeout):
	}
	p.Kill(i)
}

// Dir returns the data directory of the i-th etcd node.
func (p *Processes) Dir(i int) string { return p.all[i].cfg.Dir }

// Wipe kills the i-th etcd node and deletes its data. The options change its configuration for the next start.
func (p *Processes) Wipe(i int, options ...Option) {
	p.tb.Helper()

	m := p.all[i]
	m.kill()
	require.NoError(p.tb, os.RemoveAll(m.cfg.Dir))

	for _, option := range options {
		option(m.cfg)
	}

	writeConfig(p.tb, m.cfg)
}

// Config returns a copy of the i-th etcd node's configuration.
func (p *Processes) Config(i int) embed.Config { return *p.all[i].cfg }

// Variables returns the settings of node i that "etcdutl snapshot restore" needs, as etcd's environment variables.
func (p *Processes) Variables(i int) []string {
	cfg := p.all[i].cfg
	return []string{
		"ETCD_NAME=" + cfg.Name, "ETCD_DATA_DIR=" + cfg.Dir, "ETCD_INITIAL_CLUSTER=" + cfg.InitialCluster,
		"ETCD_INITIAL_CLUSTER_TOKEN=" + cfg.InitialClusterToken,
		"ETCD_INITIAL_ADVERTISE_PEER_URLS=" + cfg.AdvertisePeerUrls[0].String(),
	}
}

// RestartAll kills the running etcd nodes, and starts all nodes again with the same data and ports.
func (p *Processes) RestartAll() {
	p.tb.Helper()
	p.restart(p.all)
}

// RestartFirst is [Processes.RestartAll] for the first n etcd nodes.
func (p *Processes) RestartFirst(n int) {
	p.tb.Helper()
	p.restart(p.all[:n])
}

// Restart kills the i-th etcd node if it is running, and starts it again with the same data and ports.
func (p *Processes) Restart(i int) {
	p.tb.Helper()
	p.restart(p.all[i : i+1])
}

// Launch starts the i-th etcd node, which must not be running. Unlike [Processes.Restart], it does not wait for a
// quorum.
func (p *Processes) Launch(i int) {
	p.tb.Helper()
	require.NoError(p.tb, p.all[i].start())
}

// Replace shuts down the i-th etcd node and restarts it from another binary, with the same data and ports. The options
// change its configuration.
func (p *Processes) Replace(i int, binary string, options ...Option) {
	p.tb.Helper()
	p.Stop(i)
	m := p.all[i]
	for _, option := range options {
		option(m.cfg)
	}
	m.command = []string{binary, "--config-file", writeConfig(p.tb, m.cfg)}
	p.Restart(i)
}

func (p *Processes) restart(all []*process) {
	p.tb.Helper()
	for _, m := range all {
		m.kill()
	}
	if err := startAll(all); err != nil {
		p.tb.Fatalf("etcdtest: restart etcd: %v", err)
	}
}

func (m *process) start() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	cmd := testkit.Command(m.command[0], m.command[1:]...)
	cmd.Env = append(os.Environ(), memberEnv+"="+m.command[len(m.command)-1])
	m.stderr = &strings.Builder{}
	cmd.Stderr = m.stderr
	var err error
	if m.stdin, err = cmd.StdinPipe(); err != nil {
		return err
	}
	m.child, err = child.Start(strings.Join(m.command, " "), cmd)
	return err
}

func (m *process) kill() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.child != nil {
		m.child.Kill()
		m.child = nil
	}
}
