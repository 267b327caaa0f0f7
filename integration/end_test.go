//go:build integration

package integration_test

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/eventhubs"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/internal/tenurebin"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

func TestExitAtEnd_MissesNothingThroughCrash(t *testing.T) {
	t.Parallel()
	const partitions = 6
	n := newNightly(t, hubsim.Options{Partitions: partitions, AppendRate: 50})

	for range 2 {
		for i := range partitions {
			n.hub.Append(strconv.Itoa(i), 1000)
		}
		ends := n.ends()

		// One of three processes is killed while it prints. Its output is a full pipe, so it cannot have finished.
		victim := n.start()
		_, err := victim.output.Peek(1)
		require.NoError(t, err)

		var others sync.WaitGroup
		for range 2 {
			p := n.start()
			others.Go(func() { assert.NoError(t, p.finish(), "%s", &p.log) })
		}

		n.awaitMembers(3)
		require.NoError(t, victim.Process.Kill())
		require.Error(t, victim.finish())
		others.Wait()

		for id, end := range ends {
			for number := range end.SequenceNumber() + 1 {
				require.True(t, n.printed[eventID{id, number}], "event %d of partition %s is missing", number, id)
			}
		}
	}
}

func TestExitAtEnd_StoresStartOfQuietPartitions(t *testing.T) {
	t.Parallel()

	// One partition has an old event, one an expired one, and one never had any.
	n := newNightly(t, hubsim.Options{Partitions: 3, Events: 2})
	n.hub.Expire("1", 1)

	// A time in the future cannot be stored.
	early := n.start("--from", time.Now().Add(time.Hour).Format(time.RFC3339))
	require.EqualError(t, early.finish(), "exit status 2")
	require.Contains(t, early.log.String(), "a time in the future")

	require.NoError(t, n.start("--from", time.Now().Format(time.RFC3339Nano)).finish())
	require.Empty(t, n.printed)

	// The next night's run has a later time, and continues at the checkpoints.
	for _, id := range []string{"0", "1", "2"} {
		n.hub.Append(id, 1)
	}

	require.NoError(t, n.start("--from", time.Now().Format(time.RFC3339Nano)).finish())
	require.Equal(t, map[eventID]bool{{"0", 1}: true, {"1", 1}: true, {"2", 0}: true}, n.printed)
}

func TestExitAtEnd_AcceptsCheckpointWithOnlyOffset(t *testing.T) {
	t.Parallel()
	n := newNightly(t, hubsim.Options{Partitions: 2, Events: 6})

	checkpoint := fmt.Sprintf(`{"offset":%q}`, n.ends()["0"].Offset())
	_, err := n.etcd.Client(t).Put(t.Context(), "/tenure/v1/localhost/orders/nightly/checkpoint/0", checkpoint)
	require.NoError(t, err)

	// Another client has stored that checkpoint, so the command needs the flag.
	run := n.start("--share-group")
	require.NoError(t, run.finish(), "%s", &run.log)
	require.Equal(t, map[eventID]bool{{"1", 0}: true, {"1", 1}: true, {"1", 2}: true}, n.printed)
}

func TestExitAtEnd_PassesExpiredEventsOfQuietPartition(t *testing.T) {
	t.Parallel()
	n := newNightly(t, hubsim.Options{Partitions: 2, Events: 1})
	require.NoError(t, n.start().finish())

	// Both partitions get events that expire before the next run. For one of them, those were the first.
	n.hub.Append("0", 3)
	n.hub.Expire("0", 4)
	n.hub.Append("1", 3)
	n.hub.Expire("1", 3)

	late := n.start()
	require.NoError(t, late.finish())
	require.Equal(t, 2, strings.Count(late.log.String(), "events have expired"), "%s", &late.log)

	// The loss is reported only once.
	n.hub.Append("0", 1)
	next := n.start()
	require.NoError(t, next.finish())
	require.NotContains(t, next.log.String(), "events have expired")
	require.Equal(t, map[eventID]bool{{"0", 0}: true, {"0", 4}: true}, n.printed)
}

func TestExitAtEnd_StartsAtExpiredOffsetOfQuietPartition(t *testing.T) {
	t.Parallel()
	n := newNightly(t, hubsim.Options{Partitions: 1, Events: 3})
	offset := n.ends()["0"].Offset()
	n.hub.Append("0", 1)
	n.hub.Expire("0", 4)

	require.NoError(t, n.start("--from", "offset:"+offset).finish())
}

func TestExitAtEnd_CorrectsNumberThatIsStoredWithLastOffset(t *testing.T) {
	t.Parallel()
	n := newNightly(t, hubsim.Options{Partitions: 1, Events: 3})

	// Another client knew only the offset.
	checkpoint := fmt.Sprintf(`{"offset":%q,"sequence_number":0}`, n.ends()["0"].Offset())
	_, err := n.etcd.Client(t).Put(t.Context(), "/tenure/v1/localhost/orders/nightly/checkpoint/0", checkpoint)
	require.NoError(t, err)

	run := n.start("--share-group")
	require.NoError(t, run.finish(), "%s", &run.log)
	require.Empty(t, n.printed)
}

func TestStartTime_InFutureHasNoLagAndSkipsEarlierEvents(t *testing.T) {
	t.Parallel()
	n := newNightly(t, hubsim.Options{Partitions: 1, Events: 3})
	stream := n.open(azeventhubs.StartPosition{EnqueuedTime: new(time.Now().Add(time.Hour))})

	reader, err := stream.Open(t.Context(), &consumer.Partition{ID: "0"}, tenure.Position{})
	require.NoError(t, err)
	defer func() { require.NoError(t, reader.Close()) }()

	// The reader reports neither a start, which would be stored, nor the event that arrives.
	n.hub.Append("0", 1)
	brief, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()

	_, err = reader.Read(brief, 1)
	require.ErrorIs(t, err, context.DeadlineExceeded)

	lag, err := stream.Source().Lag(t.Context(), "0", tenure.Position{})
	require.NoError(t, err)
	require.Zero(t, lag)
}

func TestStartTime_InFutureSkipsEventsThatArriveOnOpenLink(t *testing.T) {
	t.Parallel()
	n := newNightly(t, hubsim.Options{Partitions: 1, AppendRate: 50})
	start := time.Now().Add(2 * time.Second).Truncate(time.Millisecond)
	stream := n.open(azeventhubs.StartPosition{EnqueuedTime: &start, Inclusive: true})

	reader, err := stream.Open(t.Context(), &consumer.Partition{ID: "0"}, tenure.Position{})
	require.NoError(t, err)
	defer func() { require.NoError(t, reader.Close()) }()

	// The hub finds no event at that time, and so starts the link at its end. Events keep arriving before the time.
	var page consumer.Page[*azeventhubs.ReceivedEventData]
	for len(page.Events) == 0 {
		page, err = reader.Read(t.Context(), 1)
		require.NoError(t, err)
	}

	require.GreaterOrEqual(t, page.Events[0].Time, start)
}

// nightly is a hub whose group is run to its end from time to time.
type nightly struct {
	t    *testing.T
	hub  *hubsim.Server
	etcd *etcdtest.Cluster

	mu      sync.Mutex
	printed map[eventID]bool
}

type eventID struct {
	Partition      string `json:"partition"`
	SequenceNumber int64  `json:"sequence_number"`
}

func newNightly(t *testing.T, options hubsim.Options) *nightly {
	t.Helper()
	return &nightly{t: t, hub: hubsim.Start(t, options), etcd: etcdtest.Start(t), printed: make(map[eventID]bool)}
}

func (n *nightly) open(start azeventhubs.StartPosition) *eventhubs.Stream {
	n.t.Helper()
	options := &eventhubs.Options{StartPositions: azeventhubs.StartPositions{Default: start}}
	stream, err := eventhubs.FromConnectionString(n.hub.ConnectionString(), "orders", "nightly", options)
	require.NoError(n.t, err)
	n.t.Cleanup(func() { require.NoError(n.t, stream.Close()) })

	return stream
}

// ends returns the position of each partition's last event.
func (n *nightly) ends() map[string]tenure.Position {
	n.t.Helper()
	source := n.open(azeventhubs.StartPosition{}).Source()
	ids, err := source.Partitions(n.t.Context())
	require.NoError(n.t, err)

	ends := make(map[string]tenure.Position)
	for _, id := range ids {
		bounds, err := source.Bounds(n.t.Context(), id)
		require.NoError(n.t, err)
		ends[id] = bounds.Latest
	}

	return ends
}

func (n *nightly) awaitMembers(count int64) {
	n.t.Helper()
	client := n.etcd.Client(n.t)

	require.Eventually(n.t, func() bool {
		found, err := client.Get(n.t.Context(), "/tenure/v1/localhost/orders/nightly/member/", clientv3.WithPrefix())
		return err == nil && found.Count == count
	}, time.Minute, 10*time.Millisecond)
}

// nightlyRun is a process of "tenure consume --exit-at-end".
type nightlyRun struct {
	*exec.Cmd

	group  *nightly
	output *bufio.Reader
	log    bytes.Buffer
}

func (n *nightly) start(flags ...string) *nightlyRun {
	n.t.Helper()
	args := []string{
		"consume", "--exit-at-end", "--group", "orders/nightly", "--endpoints", n.etcd.Endpoints()[0],
		"--ttl", "5s", "--checkpoint-interval", "200ms",
	}

	p := &nightlyRun{Cmd: testkit.Command(tenurebin.Path(n.t), slices.Concat(args, flags)...), group: n}
	p.Env = []string{"EVENTHUB_CONNECTION_STRING=" + n.hub.ConnectionString()}
	p.Stderr = &p.log

	output, err := p.StdoutPipe()
	require.NoError(n.t, err)
	p.output = bufio.NewReader(output)
	require.NoError(n.t, p.Start())

	// A process that never reaches the end fails its test.
	hung := time.AfterFunc(2*time.Minute, func() { _ = p.Process.Kill() })
	n.t.Cleanup(func() { hung.Stop() })

	return p
}

// finish reads the process's events until it has exited. A crash may cut off the last one.
func (p *nightlyRun) finish() error {
	var event eventID
	for lines := json.NewDecoder(p.output); lines.Decode(&event) == nil; {
		p.group.mu.Lock()
		p.group.printed[event] = true
		p.group.mu.Unlock()
	}

	return p.Wait()
}
