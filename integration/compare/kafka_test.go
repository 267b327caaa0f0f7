package compare_test

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/child"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/kafkatest"
)

const (
	kafkaPartitions = 32
	kafkaProcesses  = 4
	kafkaInterval   = 200 * time.Millisecond // between the records of a partition
)

// benchKafka compares Tenure with Kafka's consumer groups. All fleets read the same topic at the same time and get the
// same signals, so they share the noise.
func benchKafka(t *testing.T, m mode) figures {
	fleets := startKafkaFleets(t, []kafkaMember{
		{Protocol: byTenure},
		{Protocol: kip848},
		{Protocol: cooperativeSticky},
		{Protocol: kip848, EqualTimeouts: true},
		{Protocol: cooperativeSticky, EqualTimeouts: true},
	})
	for range kafkaProcesses - 1 {
		fleets.add(t)
	}
	fleets.settle(t)

	for range m.longRounds() {
		fleets.measure("rest", func() { fleets.awaitRecords(t, 25) })
		fleets.measure("join", func() {
			fleets.add(t)
			fleets.settle(t)
		})
		fleets.measure("restart", func() { fleets.restart(t) })
		fleets.measure("crash", func() {
			fleets.removeOldest(t, syscall.SIGKILL)
			fleets.settle(t)
		})
	}

	return fleets.compare(t)
}

// benchKafkaStatic compares a rolling restart with Grace to one with Kafka's static membership.
func benchKafkaStatic(t *testing.T, m mode) figures {
	fleets := startKafkaFleets(t, []kafkaMember{
		{Protocol: byTenure, IsStatic: true},
		{Protocol: kip848, IsStatic: true},
		{Protocol: cooperativeSticky, IsStatic: true},
	})
	for range kafkaProcesses {
		fleets.add(t)
	}
	fleets.settle(t)

	for range m.longRounds() {
		fleets.measure("restart", func() { fleets.restart(t) })
	}

	return fleets.compare(t)
}

// compare returns Tenure's results with those of each baseline.
func (all kafkaFleets) compare(t *testing.T) figures {
	t.Helper()
	results := make(figures)
	ours := all[0].results
	for _, baseline := range all[1:] {
		t.Log(baseline.member.name(), baseline.results)
		for name, theirs := range baseline.results {
			f := counts(median(ours[name]), median(theirs))
			if strings.HasSuffix(name, "pause") {
				f = lessIsBetter(ours[name], theirs)
			}
			results[name+", "+baseline.member.name()] = f
		}
	}
	t.Log(byTenure, ours)

	// At rest, only the pause is of interest: it is the floor of the others.
	maps.DeleteFunc(results, func(name string, f figure) bool {
		isCountAtRest := strings.HasPrefix(name, "rest, ") && !strings.HasPrefix(name, "rest, pause")
		return isCountAtRest && f.Tenure == 0 && *f.Baseline == 0
	})
	return results
}

// kafkaFleets are Tenure's fleet, followed by the baselines.
type kafkaFleets []*kafkaFleet

// startKafkaFleets starts etcd, Kafka and a producer, and returns fleets without processes.
func startKafkaFleets(t *testing.T, members []kafkaMember) kafkaFleets {
	t.Helper()
	etcd := etcdtest.StartProcesses(t, 1, etcdtest.Defaults)
	timeout := fmt.Sprint(equalTimeout.Milliseconds())
	heartbeat := fmt.Sprint(equalHeartbeat.Milliseconds())

	// These are only the lower limits for the settings of a group. The defaults are unchanged.
	broker := kafkatest.Start(t,
		"group.consumer.min.session.timeout.ms="+timeout, "group.consumer.min.heartbeat.interval.ms="+heartbeat).Addr()

	client, err := kgo.NewClient(kgo.SeedBrokers(broker), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	require.NoError(t, err)
	t.Cleanup(client.Close)
	_, err = kadm.NewClient(client).CreateTopic(t.Context(), kafkaPartitions, 1, nil, kafkaTopic)
	require.NoError(t, err)

	request := kmsg.NewPtrIncrementalAlterConfigsRequest()
	request.Resources = []kmsg.IncrementalAlterConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeGroupConfig,
		ResourceName: kafkaMember{Protocol: kip848, EqualTimeouts: true}.name(),
		Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{
			{Name: "consumer.session.timeout.ms", Value: &timeout},
			{Name: "consumer.heartbeat.interval.ms", Value: &heartbeat},
		},
	}}
	response, err := request.RequestWith(t.Context(), client)
	require.NoError(t, err)
	require.Zero(t, response.Resources[0].ErrorCode)

	var producer sync.WaitGroup
	producer.Go(func() { produceSteadily(t.Context(), client) })
	t.Cleanup(producer.Wait)

	var fleets kafkaFleets
	for _, member := range members {
		member.Broker = broker
		fleets = append(fleets, &kafkaFleet{
			member: member, etcd: etcd.Endpoints()[0], results: make(series), handled: newTally(kafkaPartitions),
		})
	}
	return fleets
}

func produceSteadily(ctx context.Context, client *kgo.Client) {
	for ticks := time.Tick(kafkaInterval); ctx.Err() == nil; <-ticks {
		for partition := range int32(kafkaPartitions) {
			client.Produce(ctx, &kgo.Record{Topic: kafkaTopic, Partition: partition, Value: make([]byte, 100)}, nil)
		}
	}
}

func (all kafkaFleets) add(t *testing.T) {
	t.Helper()
	for _, f := range all {
		f.add(t)
	}
}

// restart replaces the processes of each fleet, one at a time.
func (all kafkaFleets) restart(t *testing.T) {
	t.Helper()
	for range kafkaProcesses {
		all.removeOldest(t, syscall.SIGTERM)
		all.add(t)
		all.settle(t)
	}
}

// removeOldest sends a signal to the oldest process of each fleet, and waits until these have exited.
func (all kafkaFleets) removeOldest(t *testing.T, signal syscall.Signal) {
	t.Helper()
	for _, f := range all {
		require.NoError(t, f.processes[0].Signal(signal))
	}

	for _, f := range all {
		status := f.processes[0].Wait()
		require.True(t, status == 0 || signal == syscall.SIGKILL, "%s exited with status %d", f.member.name(), status)
		f.processes = f.processes[1:]
	}
}

// settle waits until all fleets are balanced, and still are after 2 to 7 s. With a fixed time, the next step would
// always fall on the same moment between two heartbeats, and favor one protocol.
func (all kafkaFleets) settle(t *testing.T) {
	t.Helper()
	areBalanced := func() bool { return !slices.ContainsFunc(all, func(f *kafkaFleet) bool { return !f.isBalanced() }) }

	for {
		require.Eventually(t, areBalanced, 3*time.Minute, kafkaInterval)
		all.awaitRecords(t, 10+rand.Int64N(25))
		if areBalanced() {
			return
		}
	}
}

// awaitRecords waits until every fleet has handled n records after the latest one so far, in every partition.
func (all kafkaFleets) awaitRecords(t *testing.T, n int64) {
	t.Helper()
	var latest int64
	for _, f := range all {
		latest = max(latest, slices.Max(f.handled.next()))
	}

	for _, f := range all {
		require.Eventually(t, func() bool { return slices.Min(f.handled.next()) >= latest+n }, 3*time.Minute, kafkaInterval)
	}
}

// measure adds what happens during a scenario to the results of each fleet.
func (all kafkaFleets) measure(scenario string, play func()) {
	for _, f := range all {
		f.handled.takeDisruption()
	}

	play()

	for _, f := range all {
		d := f.handled.takeDisruption()
		f.results.add(measures{
			scenario + ", pause":   d.longestPause.Seconds(),
			scenario + ", moves":   float64(d.moves),
			scenario + ", repeats": float64(d.repeats),
		})
	}
}

// kafkaFleet is the processes of one group, and what they have handled.
type kafkaFleet struct {
	member    kafkaMember
	etcd      string
	processes []*child.Process // oldest first
	started   int
	results   series
	handled   *tally
}

func (f *kafkaFleet) add(t *testing.T) {
	t.Helper()
	f.member.Instance = fmt.Sprint("billing-", f.started%kafkaProcesses)
	spec, err := json.Marshal(f.member)
	require.NoError(t, err)

	cmd := testkit.Command(os.Args[0])
	cmd.Env = append(os.Environ(), kafkaMemberEnv+"="+string(spec), "TENURE_ENDPOINTS="+f.etcd)
	cmd.Stderr = os.Stderr
	stdout, err := cmd.StdoutPipe()
	require.NoError(t, err)

	f.started++
	name := fmt.Sprint(f.member.name(), " ", f.started)
	observe := func(line []byte) { assert.NoError(t, f.observe(name, string(line))) }
	process, err := child.Start(name, cmd, child.Stream{From: stdout, Line: observe})
	require.NoError(t, err)
	t.Cleanup(process.Kill)
	f.processes = append(f.processes, process)
}

// observe accounts for a line of [printRecord].
func (f *kafkaFleet) observe(process, line string) error {
	var nanoseconds int64
	b := handledBatch{process: process, count: 1}
	if _, err := fmt.Sscan(line, &b.partition, &b.first, &nanoseconds); err != nil {
		return fmt.Errorf("%s printed %q: %w", process, line, err)
	}

	b.at = time.Unix(0, nanoseconds)
	return f.handled.add(b)
}

func (f *kafkaFleet) isBalanced() bool {
	return areEven(f.processes, f.handled.shares(), kafkaPartitions)
}
