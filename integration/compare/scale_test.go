package compare_test

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"runtime/debug"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/integration/testkit"
)

const (
	usualTTL = 10 * time.Second
	shortTTL = 2 * time.Second // etcd's minimum with default settings
)

// benchScale measures a group whose members start at the same time, pauses all of them, and kills one. That member and
// etcd run in separate processes.
func benchScale(t *testing.T, m mode) figures {
	partitions := pick(m, 10_000, 1000)
	members := pick(m, 200, 20)
	all := make(figures)

	t.Run("usual TTL", func(t *testing.T) {
		a := newApart(t)
		g := newGroup(t, a.store, a.endpoints, groupOf("scale"), partitions, usualTTL)
		defer g.end()
		heap := heldHeap()
		before := a.metrics(t)

		cold, kill := g.startWithProcess(members)
		after := a.metrics(t)
		all["cold start"] = alone(cold)
		all["members' CPU"] = alone(after.ours - before.ours)
		all["etcd's CPU"] = alone(after.since(before, "process_cpu_seconds_total", ""))

		g.awaitRest()
		all["heap"] = alone((heldHeap() - heap) / float64(members-1) / (1 << 20))
		all["pause"] = alone(g.pause(members))
		all["kill"] = alone(g.killMember(kill, members))
	})

	t.Run("head start", func(t *testing.T) {
		a := newApart(t)
		g := newGroup(t, a.store, a.endpoints, groupOf("scale"), partitions, usualTTL)
		defer g.end()

		all["head start"] = alone(seconds(func() {
			g.add(1)
			g.awaitBalance(1)
			g.add(members - 1)
			g.awaitBalance(members)
		}))
	})

	// On two slow cores, the full group can lose one short lease after another for minutes: claims delay the
	// renewals, and each new lease brings new claims. So this case has a quarter of the group.
	t.Run("short TTL", func(t *testing.T) {
		partitions := partitions / 4
		members := members / 4

		a := newApart(t)
		g := newGroup(t, a.store, a.endpoints, groupOf("scale"), partitions, shortTTL)
		defer g.end()

		cold, kill := g.startWithProcess(members)
		all["short TTL, cold start"] = alone(cold)
		all["short TTL, kill"] = alone(g.killMember(kill, members))
	})
	return all
}

// startWithProcess starts members, one of them in a process that kill ends. It returns the seconds until the group is
// balanced.
func (g *group) startWithProcess(members int) (took float64, kill func()) {
	g.t.Helper()
	began := time.Now()

	// If the process came first, it would sometimes claim all partitions while the others are still connecting.
	g.add(members - 1)
	kill = g.addProcess()

	g.awaitBalance(members)
	return time.Since(began).Seconds(), kill
}

// pause suspends all members for longer than the TTL, and returns the time from resuming them until the group is
// balanced.
func (g *group) pause(members int) float64 {
	g.t.Helper()
	const partition = "0"
	before := g.mirror.Snapshot().Ownerships.Get(partition).ETag
	const duration = usualTTL + 3*time.Second
	script := fmt.Sprintf(`kill -STOP %[1]s; sleep %.0[2]f; kill -CONT %[1]s`,
		strings.Join(g.processes, " "), duration.Seconds())
	require.NoError(g.t, testkit.CommandContext(g.t.Context(), "sh", "-c", script).Run())
	began := time.Now()
	for s := g.mirror.Snapshot(); s.Ownerships.Get(partition).ETag == before; s = g.mirror.Snapshot() {
		<-s.Changed()
	}
	g.awaitBalance(members)
	return time.Since(began).Seconds()
}

// killMember kills a member of a group at rest, and returns the time until the group is balanced.
func (g *group) killMember(kill func(), members int) float64 {
	g.t.Helper()
	g.awaitRest()
	return seconds(func() {
		kill()
		g.awaitBalance(members - 1)
	})
}

// benchLargest measures a cold start and the heap per member. The leases are long because the group overloads the
// machine.
func benchLargest(t *testing.T, m mode) figures {
	const garbage = 60 // percent; with the default of 100, a thousand members use about 10 GB
	defer debug.SetGCPercent(debug.SetGCPercent(garbage))

	members := pick(m, 1000, 20)
	a := newApart(t)
	g := newGroup(t, a.store, a.endpoints, groupOf("scale"), 100*members, time.Minute)
	defer g.end()
	before := heldHeap()

	cold := seconds(func() {
		g.add(members)
		g.awaitBalance(members)
	})
	g.awaitRest()
	return figures{"cold start": alone(cold), "heap": alone((heldHeap() - before) / float64(members) / (1 << 20))}
}

// memberEnv makes this binary run a member. It contains the member's configuration.
const memberEnv = "TENURE_BENCH_MEMBER"

// addProcess starts a member in a separate process, and returns a function that kills it.
func (g *group) addProcess() (kill func()) {
	g.t.Helper()
	binary, err := os.Executable()
	require.NoError(g.t, err)
	spec, err := json.Marshal(g.spec)
	require.NoError(g.t, err)
	cmd := testkit.CommandContext(g.t.Context(), binary)
	cmd.Env = append(os.Environ(), memberEnv+"="+string(spec))
	cmd.Stderr = os.Stderr
	require.NoError(g.t, cmd.Start())
	g.processes = append(g.processes, strconv.Itoa(cmd.Process.Pid))
	return func() {
		require.NoError(g.t, cmd.Process.Kill())
		_ = cmd.Wait()
	}
}

// runMember runs the member that memberEnv describes.
func runMember(text string) error {
	var spec memberSpec
	if err := json.Unmarshal([]byte(text), &spec); err != nil {
		return err
	}
	client, err := clientv3.New(clientv3.Config{Endpoints: spec.Endpoints, Logger: zap.NewNop()})
	if err != nil {
		return err
	}
	run, err := spec.member(context.Background(), client)
	if err != nil {
		return err
	}
	return run(context.Background())
}
