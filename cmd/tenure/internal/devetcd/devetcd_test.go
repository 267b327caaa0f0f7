//go:build unix

package devetcd_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"
	"golang.org/x/sync/errgroup"

	"github.com/tenure-go/tenure/cmd/tenure/internal/devetcd"
	"github.com/tenure-go/tenure/integration/testkit"
)

// The test binary also runs as the server and as a client process.
func TestMain(m *testing.M) {
	if len(os.Args) == 4 {
		var err error
		switch os.Args[1] {
		case "serve":
			err = serve(os.Args[2], os.Args[3])
		case "client":
			err = client(os.Args[2], os.Args[3])
		default:
			os.Exit(m.Run())
		}
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	os.Exit(m.Run())
}

func serve(dir, linger string) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	limit, err := time.ParseDuration(linger)
	if err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(dir, "pid"), []byte(strconv.Itoa(os.Getpid())), 0o600); err != nil {
		return err
	}
	if err := devetcd.Serve(ctx, dir, limit); !errors.Is(err, devetcd.ErrInUse) {
		return err
	}
	return nil
}

// client opens a session, prints its endpoint, and waits for EOF on standard input.
func client(dir, linger string) error {
	session, err := devetcd.Open(context.Background(), dir, []string{os.Args[0], "serve", dir, linger}, zap.NewNop())
	if err != nil {
		return err
	}
	fmt.Println(session.Endpoint())
	if _, err := io.Copy(io.Discard, os.Stdin); err != nil {
		return err
	}
	return session.Close()
}

// pidIn returns the process id of the folder's latest server.
func pidIn(t *testing.T, dir string) int {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(dir, "pid"))
	require.NoError(t, err)
	pid, err := strconv.Atoi(string(text))
	require.NoError(t, err)
	return pid
}

// newFolder returns a data folder. The test's cleanup waits for the folder's server to exit.
func newFolder(t *testing.T) string {
	t.Helper()
	dir := filepath.Join(testkit.DevDir(t), "d%20 v") // URLs escape this name.
	t.Cleanup(func() { testkit.AwaitDevExit(t, dir) })
	return dir
}

func open(t *testing.T, dir string, linger time.Duration) (*devetcd.Session, error) {
	t.Helper()
	return devetcd.Open(t.Context(), dir, []string{os.Args[0], "serve", dir, linger.String()},
		zaptest.NewLogger(t, zaptest.Level(zap.WarnLevel)))
}

func mustOpen(t *testing.T, dir string, linger time.Duration) *devetcd.Session {
	t.Helper()
	session, err := open(t, dir, linger)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, session.Close()) })
	return session
}

func connect(t *testing.T, endpoint string) *clientv3.Client {
	t.Helper()
	etcd, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, Logger: zap.NewNop()})
	require.NoError(t, err)
	t.Cleanup(func() { _ = etcd.Close() })
	return etcd
}

func put(t *testing.T, endpoint, value string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	_, err := connect(t, endpoint).Put(ctx, "/key", value)
	require.NoError(t, err)
}

func requireValue(t *testing.T, endpoint, want string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	response, err := connect(t, endpoint).Get(ctx, "/key")
	require.NoError(t, err)
	require.Len(t, response.Kvs, 1)
	require.Equal(t, want, string(response.Kvs[0].Value))
}

func TestOpen_ConcurrentClientsShareServer(t *testing.T) {
	t.Parallel()
	dir := newFolder(t)
	const clients = 6
	endpoints := make([]string, clients)
	var group errgroup.Group
	for i := range clients {
		group.Go(func() error {
			session, err := open(t, dir, time.Second)
			if err == nil {
				endpoints[i] = session.Endpoint()
				t.Cleanup(func() { _ = session.Close() })
			}
			return err
		})
	}
	require.NoError(t, group.Wait())

	put(t, endpoints[0], "shared")
	for _, endpoint := range endpoints {
		require.Equal(t, endpoints[0], endpoint)
	}
	requireValue(t, endpoints[clients-1], "shared")
}

func TestServer_OutlivesFirstClient(t *testing.T) {
	t.Parallel()
	dir := newFolder(t)
	starter := testkit.Command(os.Args[0], "client", dir, "20s")
	starter.Stderr = os.Stderr
	stdin, err := starter.StdinPipe()
	require.NoError(t, err)
	defer stdin.Close() //nolint:errcheck // It stays open until the client is killed.
	stdout, err := starter.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, starter.Start())
	line, err := bufio.NewReader(stdout).ReadString('\n')
	require.NoError(t, err)
	endpoint := strings.TrimSpace(line)
	put(t, endpoint, "before")
	before := pidIn(t, dir)
	t.Cleanup(func() { _ = syscall.Kill(before, syscall.SIGTERM) }) // The linger is long here.

	require.NoError(t, syscall.Kill(starter.Process.Pid, syscall.SIGKILL))
	require.Error(t, starter.Wait())
	session := mustOpen(t, dir, 20*time.Second)
	require.Equal(t, endpoint, session.Endpoint())
	require.Equal(t, before, pidIn(t, dir))
	requireValue(t, endpoint, "before")
}

func TestServer_ExitsWhenUnusedAndKeepsData(t *testing.T) {
	t.Parallel()
	dir := newFolder(t)
	first, err := open(t, dir, 300*time.Millisecond)
	require.NoError(t, err)
	second, err := open(t, dir, 300*time.Millisecond)
	require.NoError(t, err)
	put(t, first.Endpoint(), "kept")
	require.NoError(t, first.Close())
	require.NoError(t, first.Close(), "Close can be called twice")
	requireValue(t, second.Endpoint(), "kept")
	before := pidIn(t, dir)
	require.NoError(t, second.Close())
	testkit.AwaitDevExit(t, dir)

	again := mustOpen(t, dir, 300*time.Millisecond)
	require.NotEqual(t, before, pidIn(t, dir))
	requireValue(t, again.Endpoint(), "kept")
}

func TestOpen_RestartsKilledServer(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()
	dir := newFolder(t)
	session := mustOpen(t, dir, time.Second)
	mustOpen(t, dir, time.Second)
	put(t, session.Endpoint(), "survives")
	before := pidIn(t, dir)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	forwarding, stop := context.WithCancel(t.Context())
	var forwarder sync.WaitGroup
	forwarder.Go(func() { assert.NoError(t, session.Forward(forwarding, listener)) })
	t.Cleanup(forwarder.Wait)
	t.Cleanup(stop)
	etcd := connect(t, "http://"+listener.Addr().String())
	await := func(keys int) {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		for {
			response, err := etcd.Get(ctx, "/key")
			require.NoError(t, ctx.Err())
			if err == nil && len(response.Kvs) == keys {
				return
			}
		}
	}
	require.NoError(t, syscall.Kill(before, syscall.SIGKILL))
	await(1)
	requireValue(t, session.Endpoint(), "survives")
	require.NotEqual(t, before, pidIn(t, dir))

	// When the folder is removed, a client starts an empty etcd.
	require.Eventually(t, func() bool { return os.RemoveAll(dir) == nil }, 30*time.Second, time.Millisecond)
	await(0)
}

func TestOpen_DuringServerShutdown(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It restarts etcd many times.
	t.Parallel()
	seed := uint64(time.Now().UnixNano())
	if given, err := strconv.ParseUint(os.Getenv("TENURE_SEED"), 10, 64); err == nil {
		seed = given
	}
	t.Logf("TENURE_SEED=%d", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	dir := newFolder(t)
	const linger = 150 * time.Millisecond
	for i := range 6 {
		session, err := open(t, dir, linger)
		require.NoError(t, err)
		if i > 0 {
			requireValue(t, session.Endpoint(), strconv.Itoa(i-1))
		}
		put(t, session.Endpoint(), strconv.Itoa(i))
		require.NoError(t, session.Close())
		// The next client starts just as the server is exiting.
		<-time.After(linger + time.Duration(random.Int64N(int64(150*time.Millisecond))))
	}
}

// An etcd on a socket must have no port, because other users of the machine could connect to it.
func TestEmbed_OpensNoPort(t *testing.T) {
	t.Parallel()
	dir := testkit.DevDir(t)
	etcd, err := devetcd.Embed(t.Context(), filepath.Join(dir, "data"), filepath.Join(dir, "s"), func(c *embed.Config) {
		c.LogOutputs, c.LogLevel = []string{"stderr"}, "error"
	})
	require.NoError(t, err)
	defer etcd.Close()
	require.Empty(t, etcd.Peers)
	require.Len(t, etcd.Clients, 1)
	require.Equal(t, "unix", etcd.Clients[0].Addr().Network())
}

func TestOpen_Errors(t *testing.T) {
	t.Parallel()
	t.Run("folder that cannot be created", func(t *testing.T) {
		t.Parallel()
		file := filepath.Join(testkit.DevDir(t), "file")
		require.NoError(t, os.WriteFile(file, nil, 0o600))
		_, err := open(t, filepath.Join(file, "dev"), time.Second)
		require.ErrorContains(t, err, "create the --dev data directory")
		require.ErrorContains(t, err, file)
	})
	t.Run("path that is too long for a socket", func(t *testing.T) {
		t.Parallel()
		_, err := open(t, filepath.Join(testkit.DevDir(t), strings.Repeat("x", 100)), time.Second)
		require.ErrorContains(t, err, "too long")
		require.ErrorContains(t, err, "--dev-dir")
	})
	t.Run("folder that others may write to", func(t *testing.T) {
		t.Parallel()
		dir := newFolder(t)
		require.NoError(t, os.MkdirAll(dir, 0o700))
		for _, mode := range []os.FileMode{0o777, 0o1777, 0o770} {
			require.NoError(t, os.Chmod(dir, mode))
			_, err := open(t, dir, time.Second)
			require.ErrorContains(t, err, "other users may write to")
			require.ErrorContains(t, err, "--dev-dir")
		}
	})
	t.Run("folder with foreign files", func(t *testing.T) {
		t.Parallel()
		dir := newFolder(t)
		require.NoError(t, os.MkdirAll(dir, 0o700))
		names := []string{"http", "log", "new", "socket"} // The server has files with these names.
		for _, name := range names {
			require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte("mine"), 0o600))
		}
		_, err := open(t, dir, time.Second)
		require.ErrorContains(t, err, `has files that --dev did not create, such as "http"`)
		require.ErrorContains(t, devetcd.Serve(t.Context(), dir, 0), "--dev-dir")
		for _, name := range names {
			content, err := os.ReadFile(filepath.Join(dir, name))
			require.NoError(t, err)
			require.Equal(t, "mine", string(content))
		}
	})
	t.Run("server that cannot be started", func(t *testing.T) {
		t.Parallel()
		_, err := devetcd.Open(t.Context(), filepath.Join(testkit.DevDir(t), "dev"), []string{"false"}, zap.NewNop())
		require.ErrorContains(t, err, "the --dev etcd did not start")
	})
}
