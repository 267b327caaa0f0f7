package compare_test

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"os"
	"os/exec"
	"runtime/debug"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	usualTTL = 10 * time.Second
	shortTTL = 2 * time.Second // etcd's minimum with default settings
)

// groupCost is the cost of a group of one size.
type groupCost struct {
	partitions, members int

	cold    float64 // seconds from a cold start until balanced
	ours    float64 // CPU seconds of all members during the cold start
	etcd    float64 // CPU seconds of etcd during the cold start
	sent    float64 // bytes that etcd sent during the cold start
	heap    float64 // bytes per member
	resting float64 // CPU usage of all members while idle

	again     float64 // seconds until balanced after a pause longer than the TTL
	recovered float64 // seconds until balanced after a member is killed
}

// measureGroup measures a group whose members start at the same time, and kills one of them. That member and etcd run
// in their own processes.
func measureGroup(t *testing.T, partitions, members int, resting time.Duration) groupCost {
	t.Helper()
	l := groupCost{partitions: partitions, members: members}
	a := newApart(t)
	g := newGroup(t, a.store, a.endpoints, groupOf("scale"), partitions, usualTTL)
	defer g.end()
	heap := heldHeap()
	before := a.metrics(t)
	began := time.Now()
	kill := g.addProcess()
	g.add(members - 1)
	if l.cold = g.balance(members); math.IsInf(l.cold, 1) {
		t.Logf("%d members and %d partitions are too many for this machine", members, partitions)
		unknown := math.NaN()
		l.ours, l.etcd, l.sent, l.heap, l.resting = unknown, unknown, unknown, unknown, unknown
		l.again, l.recovered = unknown, unknown
		return l
	}
	l.cold = time.Since(began).Seconds()
	after := a.metrics(t)
	l.ours = after.ours - before.ours
	l.etcd = after.since(before, "process_cpu_seconds_total", "")
	l.sent = after.since(before, "etcd_network_client_grpc_sent_bytes_total", "")

	g.awaitRest()
	l.heap = (heldHeap() - heap) / float64(members-1)
	before = a.metrics(t)
	time.Sleep(resting) // This is the measurement. There is no event to wait for.
	after = a.metrics(t)
	l.resting = (after.ours - before.ours) / after.at.Sub(before.at).Seconds()
	l.again = g.pause(members)
	g.awaitRest()
	l.recovered = g.killMember(kill, members)
	return l
}

// pause suspends all members for longer than the TTL, and returns the time from resuming them until the group is
// balanced.
func (g *group) pause(members int) float64 {
	g.t.Helper()
	const partition = "0"
	before := g.mirror.Snapshot().Ownerships[partition].ETag
	const duration = usualTTL + 3*time.Second
	script := fmt.Sprintf(`kill -STOP %[1]s; sleep %.0[2]f; kill -CONT %[1]s`,
		strings.Join(g.processes, " "), duration.Seconds())
	require.NoError(g.t, exec.CommandContext(g.t.Context(), "sh", "-c", script).Run())
	began := time.Now()
	for s := g.mirror.Snapshot(); s.Ownerships[partition].ETag == before; s = g.mirror.Snapshot() {
		<-s.Changed()
	}
	if math.IsInf(g.balance(members), 1) {
		return math.Inf(1)
	}
	return time.Since(began).Seconds()
}

// killMember kills a member and returns the time until the group is balanced.
func (g *group) killMember(kill func(), members int) float64 {
	g.t.Helper()
	began := time.Now()
	kill()
	if math.IsInf(g.balance(members-1), 1) {
		return math.Inf(1)
	}
	return time.Since(began).Seconds()
}

// measureShortLeases measures the time to balance after a cold start and after a member is killed, with the minimum
// TTL.
func measureShortLeases(t *testing.T, partitions, members int) (cold, recovered float64) {
	t.Helper()
	a := newApart(t)
	g := newGroup(t, a.store, a.endpoints, groupOf("scale"), partitions, shortTTL)
	defer g.end()
	began := time.Now()
	kill := g.addProcess()
	g.add(members - 1)
	if math.IsInf(g.balance(members), 1) {
		return math.Inf(1), math.NaN()
	}
	cold = time.Since(began).Seconds()
	g.awaitRest()
	return cold, g.killMember(kill, members)
}

// measureColdStart measures a cold start and the heap per member. The leases are long because the group overloads the
// machine.
func measureColdStart(t *testing.T, partitions, members int) (cold, heap float64) {
	t.Helper()
	const garbage = 60 // percent; with the default of 100, a thousand members use about 10 GB
	defer debug.SetGCPercent(debug.SetGCPercent(garbage))
	a := newApart(t)
	g := newGroup(t, a.store, a.endpoints, groupOf("scale"), partitions, time.Minute)
	defer g.end()
	before := heldHeap()
	began := time.Now()
	g.add(members)
	if math.IsInf(g.balance(members), 1) {
		return math.Inf(1), math.NaN()
	}
	cold = time.Since(began).Seconds()
	g.awaitRest()
	return cold, (heldHeap() - before) / float64(members)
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
	cmd := exec.CommandContext(g.t.Context(), binary)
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

// costTable returns a table of costs in Markdown.
func costTable(all []groupCost) string {
	var text strings.Builder
	text.WriteString("| partitions | members | cold start, s | CPU time of members, s | CPU time of etcd, s | CPU time " +
		"per partition, µs | bytes sent by etcd per partition | heap per member, MiB | all idle members, % of a CPU | " +
		"recovery after a kill, s |\n" +
		"|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|\n")
	for _, l := range all {
		partitions := float64(l.partitions)
		fmt.Fprintf(&text, "| %d | %d | %s | %s | %s | %s | %s | %s | %s | %s |\n", l.partitions, l.members,
			formatNumber(l.cold),
			formatNumber(l.ours), formatNumber(l.etcd), formatNumber((l.ours+l.etcd)/partitions*1e6),
			formatNumber(l.sent/partitions), formatNumber(l.heap/(1<<20)),
			formatNumber(100*l.resting), formatNumber(l.recovered))
	}
	return text.String() + "\n"
}
