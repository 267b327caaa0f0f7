package compare_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/testkit"
)

// runners is a set of "tenure run" processes on one etcd. Each worker appends a line to a file when it starts.
type runners struct {
	*apart

	t               *testing.T
	command, starts string
}

func newRunners(t *testing.T) *runners {
	t.Helper()
	command := commandToMeasure(t)
	return &runners{newApart(t), t, command, filepath.Join(t.TempDir(), "starts")}
}

// start starts a member, and returns a function that stops it.
func (r *runners) start(stream, owner string, partitions int) (stop func()) {
	r.t.Helper()
	run := testkit.CommandContext(r.t.Context(), r.command, "run", "--endpoints", strings.Join(r.endpoints, ","),
		"--group", stream+"/billing", "--partitions", strconv.Itoa(partitions), "--owner-id", owner,
		"--log-level", "error", "--", "sh", "-c", `echo >>"$0"; exec sleep 900`, r.starts)
	run.Stderr, run.Cancel = os.Stderr, func() error { return run.Process.Signal(syscall.SIGTERM) }
	require.NoError(r.t, run.Start())
	r.t.Cleanup(func() { _ = run.Wait() }) // It was canceled, or has already exited.
	return func() {
		require.NoError(r.t, run.Process.Signal(syscall.SIGTERM))
		require.NoError(r.t, run.Wait())
	}
}

// records returns the number of records of a kind in all groups, by their owner id.
func (r *runners) records(kind string) map[string]int {
	r.t.Helper()
	found, err := r.client.Get(r.t.Context(), "/tenure/v1/local/", clientv3.WithPrefix())
	require.NoError(r.t, err)
	counts := make(map[string]int)
	for _, kv := range found.Kvs {
		var record struct {
			OwnerID string `json:"owner_id"`
		}
		if bytes.Contains(kv.Key, []byte("/billing/"+kind+"/")) {
			require.NoError(r.t, json.Unmarshal(kv.Value, &record))
			counts[record.OwnerID]++
		}
	}
	return counts
}

// awaitMember waits until owner is a member of the given number of groups.
func (r *runners) awaitMember(owner string, groups int) {
	r.t.Helper()
	for due := time.Tick(100 * time.Millisecond); r.records("member")[owner] < groups; {
		<-due
	}
}

func (r *runners) countStarts() int {
	r.t.Helper()
	lines, err := os.ReadFile(r.starts)
	require.NoError(r.t, err)
	return len(lines)
}

// TestGroup_SpreadAcrossStreams measures the difference in partitions between the most and the least loaded pod. Four
// pods consume three streams of two partitions. One fleet starts simultaneously, and a second one pod by pod.
func TestGroup_SpreadAcrossStreams(t *testing.T) {
	commandToMeasure(t)
	const pods, streams, partitions = 4, 3, 2
	figures := "FIGURES"
	for _, pause := range []time.Duration{0, 2 * time.Second} {
		t.Run(pause.String(), func(t *testing.T) {
			r, owned := newRunners(t), make(map[string]int)
			for pod := range pods {
				owner := fmt.Sprint("pod-", pod)
				for stream := range streams {
					r.start(fmt.Sprint("stream-", stream), owner, partitions)
				}
				owned[owner] = 0
				<-time.After(pause)
			}
			for owner := range owned {
				r.awaitMember(owner, streams)
			}
			<-time.After(8 * time.Second) // This is the measurement.
			maps.Copy(owned, r.records("ownership"))
			counts := slices.Sorted(maps.Values(owned))
			require.Equal(t, streams*partitions, counts[0]+counts[1]+counts[2]+counts[3])
			figures += fmt.Sprint(" ", counts[pods-1]-counts[0])
		})
	}
	if !t.Failed() {
		fmt.Println(figures)
	}
}

// TestGroup_RolloutMoves counts worker starts while eight members with 32 partitions are replaced as the Helm chart
// does it: start a new member, then stop the oldest.
func TestGroup_RolloutMoves(t *testing.T) {
	const members, partitions = 8, 32
	r := newRunners(t)
	stops := make([]func(), members)
	for i := range stops {
		stops[i] = r.start("stream", fmt.Sprint("old-", i), partitions)
	}
	for i := range stops {
		r.awaitMember(fmt.Sprint("old-", i), 1)
	}
	awaitRest(t, r.client)
	before := r.countStarts()
	for i, stop := range stops {
		r.start("stream", fmt.Sprint("new-", i), partitions)
		r.awaitMember(fmt.Sprint("new-", i), 1)
		<-time.After(2 * time.Second)
		stop()
		awaitRest(t, r.client)
	}
	moves := r.countStarts() - before
	require.GreaterOrEqual(t, moves, partitions)
	fmt.Println("FIGURES", moves)
}
