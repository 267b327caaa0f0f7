//go:build integration && unix

package balancer

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/child"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/lease"
)

// The environment of TestStarvation_Child.
const (
	busyEndpointEnv   = "TENURE_BUSY_ENDPOINT"
	busyGoroutinesEnv = "TENURE_BUSY_GOROUTINES"
)

// busyTTL is long enough that other processes on a busy machine do not starve the child.
const busyTTL = 6 * time.Second

// A member that cannot renew its lease because its handlers use all the CPU says so. If it reported that etcd cannot be
// reached, the operator would look in the wrong place.
func TestStarvation_IsNotBlamedOnEtcd(t *testing.T) {
	// etcd is healthy, but 150 goroutines compete for the member's only CPU.
	etcd := etcdtest.StartProcesses(t, 1, etcdtest.Defaults)
	member := startBusyMember(t, etcd, 150)

	// Each message on the way to the lost lease names the cause, the measurement and the remedy.
	const measured = `.*starved of CPU.*up to 1\d\d in the run queue.*add CPUs`
	member.await("lease renewal is late" + measured)
	member.await("partition ownership uncertain" + measured)
	member.await("lease no longer trusted" + measured)
	member.await("not ready: there is no lease" + measured)

	require.NotContains(t, member.output(), tenure.ErrUnreachable.Error())
}

// If etcd does not respond, the member reports that, even if a few goroutines keep its CPU busy.
func TestStarvation_IsNotBlamedForOutage(t *testing.T) {
	for _, goroutines := range []int{0, 2} {
		t.Run(fmt.Sprintf("%d busy goroutines", goroutines), func(t *testing.T) {
			etcd := etcdtest.StartProcesses(t, 1, etcdtest.Defaults)
			member := startBusyMember(t, etcd, goroutines)

			// etcd stops responding.
			etcd.Pause(0)
			defer etcd.Resume(0)

			// The member blames etcd, and never the CPU.
			member.await("lease no longer trusted.*etcd cannot be reached")
			member.await("not ready: there is no lease.*etcd cannot be reached")
			require.NotContains(t, member.output(), "starved")
		})
	}
}

// A member that loses its lease because its process was paused reports the pause, and does not blame etcd. It points to
// the CPU quota, which also stops the whole process, for shorter times.
func TestStarvation_IncludesPause(t *testing.T) {
	etcd := etcdtest.StartProcesses(t, 1, etcdtest.Defaults)
	member := startBusyMember(t, etcd, 0)

	// The process is paused for as long as its lease lasts.
	require.NoError(t, member.process.Signal(syscall.SIGSTOP))
	<-time.After(busyTTL)
	require.NoError(t, member.process.Signal(syscall.SIGCONT))

	member.await("lease no longer trusted.*was paused.*check the CPU quota")
	require.NotContains(t, member.output(), tenure.ErrUnreachable.Error())
}

// TestStarvation_Child is the process of a busyMember. It runs until it is killed.
func TestStarvation_Child(t *testing.T) {
	endpoint := os.Getenv(busyEndpointEnv)
	if endpoint == "" {
		t.Skip("runs only as a child process")
	}
	goroutines, err := strconv.Atoi(os.Getenv(busyGoroutinesEnv))
	require.NoError(t, err)

	// The parent reads the log from standard output.
	log := zap.NewExample()
	client := etcdtest.NewClient(t, []string{endpoint})
	keeper, err := lease.NewKeeper(soon(t), client, &lease.Options{TTL: busyTTL, Logger: log})
	require.NoError(t, err)
	store, err := etcdstore.NewWithKeeper(client, keeper, &etcdstore.Options{Logger: log})
	require.NoError(t, err)

	// The handler's goroutines keep computing after it has returned.
	handler := func(ctx context.Context, p *Partition) error {
		log.Info("handler started")
		for range goroutines {
			go func() {
				for t.Context().Err() == nil {
					continue
				}
			}()
		}
		return idleHandler(ctx, p)
	}
	group := tenure.Group{Namespace: "ns", Stream: "stream", Name: "busy"}
	options := &Options{OwnerID: "a", Logger: log, Store: store}
	m, err := New(client, group, Fixed("0"), handler, options)
	require.NoError(t, err)

	// A readiness probe logs why it fails.
	go func() {
		for range time.Tick(busyTTL / 10) {
			if err := m.Ready(); err != nil {
				log.Info("not ready: " + err.Error())
			}
		}
	}()

	require.NoError(t, m.Run(t.Context()))
}

// busyMember is a member in a process with one CPU, whose handler starts goroutines that compute forever.
type busyMember struct {
	t       *testing.T
	process *child.Process
	logged  chan struct{}

	mu    sync.Mutex
	lines []string
}

// startBusyMember returns when the member's handler has started.
func startBusyMember(t *testing.T, etcd *etcdtest.Processes, goroutines int) *busyMember {
	t.Helper()
	binary, err := os.Executable()
	require.NoError(t, err)

	cmd := testkit.CommandContext(t.Context(), binary, "-test.run=^TestStarvation_Child$")
	cmd.Env = append(os.Environ(), "GOMAXPROCS=1", busyEndpointEnv+"="+etcd.Endpoints()[0],
		busyGoroutinesEnv+"="+strconv.Itoa(goroutines))
	stdout, err := cmd.StdoutPipe()
	require.NoError(t, err)

	m := &busyMember{t: t, logged: make(chan struct{}, 1)}
	m.process, err = child.Start("member", cmd, child.Stream{From: stdout, Line: m.add})
	require.NoError(t, err)
	t.Cleanup(func() {
		m.process.Kill()
		t.Log(m.output())
	})

	m.await("handler started")
	return m
}

func (m *busyMember) add(line []byte) {
	m.mu.Lock()
	m.lines = append(m.lines, string(line))
	m.mu.Unlock()

	select {
	case m.logged <- struct{}{}:
	default:
	}
}

func (m *busyMember) output() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return strings.Join(m.lines, "\n")
}

// await waits until a line of the log matches pattern.
func (m *busyMember) await(pattern string) {
	m.t.Helper()
	ctx := soon(m.t)
	wanted := regexp.MustCompile(pattern)

	for !wanted.MatchString(m.output()) {
		select {
		case <-m.logged:
		case <-ctx.Done():
			m.t.Fatalf("no line of the log matches %q", pattern)
		}
	}
}
