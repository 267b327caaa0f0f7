//go:build kafka && unix

package main

import (
	"bytes"
	"crypto/rand"
	"database/sql"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/child"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/kafkatest"
	"github.com/tenure-go/tenure/integration/testkit/pgtest"
)

const (
	// exampleEnv makes the test binary run the example.
	exampleEnv = "TENURE_TEST_RUN_EXAMPLE"

	patience = 3 * time.Minute
	poll     = 250 * time.Millisecond

	keysPerPartition = 8
)

func TestMain(m *testing.M) {
	if os.Getenv(exampleEnv) != "" {
		main()
		return
	}
	etcdtest.Main(m)
}

// buildTenure returns the path of the tenure command.
var buildTenure = sync.OnceValues(func() (string, error) {
	build := testkit.Command("go", "build", "-C", "../..", "-o", "bin/tenure", "./cmd/tenure")
	if out, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("%w\n%s", err, out)
	}
	return filepath.Abs("../../bin/tenure")
})

// play is a topic, a database, and the processes of the example that connect them.
type play struct {
	t          *testing.T
	broker     *kafkatest.Broker
	topic      string
	partitions int
	env        []string
	db         *sql.DB

	logged sync.Map // has the names of the processes that have logged a warning or an error

	written int
	want    map[string][]string // the values that must be applied, in order, by key
}

// newPlay creates a topic. Each setting is a pair such as "cleanup.policy=compact".
func newPlay(t *testing.T, broker *kafkatest.Broker, partitions int, settings ...string) *play {
	t.Helper()
	postgres, err := pgtest.New()
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, postgres.Close()) })

	p := &play{
		t:          t,
		broker:     broker,
		topic:      "orders-" + rand.Text()[:8],
		partitions: partitions,
		db:         pgtest.Open(t, postgres.URL("postgres")),
		want:       make(map[string][]string),
	}
	p.env = append(os.Environ(),
		"TENURE_ENDPOINTS="+etcdtest.Shared()[0],
		"TENURE_PREFIX=/"+p.topic,
		"KAFKA_CLUSTER=eu",
		"KAFKA_BROKERS="+broker.Addr(),
		"KAFKA_TOPIC="+p.topic,
		"DATABASE_URL="+postgres.URL("postgres"))

	_, err = p.db.Exec(orders)
	require.NoError(t, err)
	p.createTopic(settings...)
	return p
}

// client returns a new client. An old one would remember a topic that was deleted, or a broker that was restored.
func (p *play) client(options ...kgo.Opt) *kgo.Client {
	p.t.Helper()
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(p.broker.Addr()), kgo.DefaultProduceTopic(p.topic),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.MetadataMinAge(poll), kgo.UnknownTopicRetries(-1))...)
	require.NoError(p.t, err)
	p.t.Cleanup(client.Close)
	return client
}

func (p *play) admin() *kadm.Client { return kadm.NewClient(p.client()) }

func (p *play) createTopic(settings ...string) {
	p.t.Helper()
	config := make(map[string]*string)
	for _, setting := range settings {
		name, value, _ := strings.Cut(setting, "=")
		config[name] = &value
	}

	_, err := p.admin().CreateTopic(p.t.Context(), int32(p.partitions), 1, config, p.topic)
	require.NoError(p.t, err)
}

func (p *play) recreateTopic() {
	p.t.Helper()
	_, err := p.admin().DeleteTopic(p.t.Context(), p.topic)
	require.NoError(p.t, err)
	p.createTopic()
}

// records returns n new records for each partition.
func (p *play) records(n int) []*kgo.Record {
	var records []*kgo.Record
	for partition := range p.partitions {
		for i := range n {
			p.written++
			records = append(records, &kgo.Record{
				Partition: int32(partition),
				Key:       fmt.Appendf(nil, "%d/%d", partition, i%keysPerPartition),
				Value:     fmt.Append(nil, p.written),
			})
		}
	}
	return records
}

func (p *play) send(client *kgo.Client, records []*kgo.Record) {
	assert.NoError(p.t, client.ProduceSync(p.t.Context(), records...).FirstErr())
}

func (p *play) expect(records []*kgo.Record) {
	for _, r := range records {
		p.want[string(r.Key)] = append(p.want[string(r.Key)], string(r.Value))
	}
}

// produce adds n records to each partition, and expects them to be applied.
func (p *play) produce(n int) {
	records := p.records(n)
	p.send(p.client(), records)
	p.expect(records)
}

// transact adds n records to each partition in a transaction, and expects them to be applied if it commits.
func (p *play) transact(client *kgo.Client, n int, end kgo.TransactionEndTry) {
	p.t.Helper()
	records := p.records(n)
	require.NoError(p.t, client.BeginTransaction())
	p.send(client, records)
	require.NoError(p.t, client.EndTransaction(p.t.Context(), end))

	if end == kgo.TryCommit {
		p.expect(records)
	}
}

// whileProducing calls do while records keep arriving.
func (p *play) whileProducing(do func()) {
	client := p.client()
	done := make(chan struct{})

	var producer sync.WaitGroup
	defer producer.Wait()
	defer close(done)

	producer.Go(func() {
		for ticks := time.Tick(poll); ; {
			select {
			case <-done:
				return
			case <-ticks:
				records := p.records(2 * keysPerPartition)
				p.send(client, records)
				p.expect(records)
			}
		}
	})
	do()
}

// start starts a process of the example. Its name is its owner ID.
func (p *play) start(name string) *child.Process {
	p.t.Helper()
	cmd := testkit.Command(os.Args[0])
	cmd.Env = append([]string{exampleEnv + "=1", "TENURE_OWNER_ID=" + name}, p.env...)
	stderr, err := cmd.StderrPipe()
	require.NoError(p.t, err)

	process, err := child.Start(name, cmd, child.Stream{From: stderr, Line: func(line []byte) {
		p.t.Logf("%s: %s", name, line)
		p.logged.Store(name, true)
	}})
	require.NoError(p.t, err)
	p.t.Cleanup(process.Kill)
	return process
}

// awaitLog waits until a process has logged a warning or an error.
func (p *play) awaitLog(name string) {
	p.t.Helper()
	require.Eventually(p.t, func() bool {
		_, hasLogged := p.logged.Load(name)
		return hasLogged
	}, patience, poll)
}

func (p *play) stop(processes ...*child.Process) {
	p.t.Helper()
	for _, process := range processes {
		require.NoError(p.t, process.Signal(syscall.SIGTERM))
		require.Zero(p.t, process.Wait(), "the exit status of %s", process.Name())
	}
}

// tenure runs a subcommand such as "partition list" for the example's group, and returns its output.
func (p *play) tenure(subcommand string, args ...string) ([]byte, error) {
	binary, err := buildTenure()
	if err != nil {
		return nil, err
	}

	var stderr bytes.Buffer
	cmd := testkit.Command(binary, append(strings.Fields(subcommand+" kafka:eu/"+p.topic+"/billing"), args...)...)
	cmd.Env = p.env
	cmd.Stderr = &stderr

	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("tenure %s: %w\n%s", subcommand, err, &stderr)
	}
	return out, nil
}

func (p *play) operate(subcommand string, args ...string) {
	p.t.Helper()
	_, err := p.tenure(subcommand, args...)
	require.NoError(p.t, err)
}

// partition is a row of "tenure partition list".
type partition struct {
	ID        string `json:"partition"`
	Owner     string `json:"owner_id"`
	Claim     int64  `json:"revision"`
	Condition struct{ State, Error string }
	Controls  []struct{ Kind, Reason string }

	Checkpoint struct {
		SequenceNumber int64 `json:"sequence_number"`
	}
}

// awaitPartitions waits until "tenure partition list" passes a check, and returns its rows.
func (p *play) awaitPartitions(check func(c *assert.CollectT, all []partition)) []partition {
	p.t.Helper()
	_, err := buildTenure() // This does not count against the patience.
	require.NoError(p.t, err)

	var all []partition
	require.EventuallyWithT(p.t, func(c *assert.CollectT) {
		out, err := p.tenure("partition list", "-o", "json")
		require.NoError(c, err)

		all = nil
		require.NoError(c, json.Unmarshal(out, &all))
		require.Len(c, all, p.partitions)
		check(c, all)
	}, patience, 2*poll)
	return all
}

// awaitOwners waits until these processes own all partitions, in equal shares.
func (p *play) awaitOwners(names ...string) []partition {
	p.t.Helper()
	want := make(map[string]int)
	for _, name := range names {
		want[name] = p.partitions / len(names)
	}

	return p.awaitPartitions(func(c *assert.CollectT, all []partition) {
		owned := make(map[string]int)
		for _, partition := range all {
			owned[partition.Owner]++
		}
		assert.Equal(c, want, owned)
	})
}

// requireSameClaims checks that no partition has moved, or has been claimed again, since a listing.
func (p *play) requireSameClaims(before []partition) {
	p.t.Helper()
	for i, now := range p.awaitPartitions(func(*assert.CollectT, []partition) {}) {
		require.Equal(p.t, before[i].Owner, now.Owner)
		require.Equal(p.t, before[i].Claim, now.Claim)
	}
}

// applied returns the values in the database by key, in the order of their insertion.
func (p *play) applied(t require.TestingT) map[string][]string {
	rows, err := p.db.Query(`select customer, body from orders order by id`)
	require.NoError(t, err)
	defer func() { _ = rows.Close() }()

	values := make(map[string][]string)
	for rows.Next() {
		var key, value string
		require.NoError(t, rows.Scan(&key, &value))
		values[key] = append(values[key], value)
	}
	require.NoError(t, rows.Err())
	return values
}

// awaitProgress waits until each key has had a record applied since the call.
func (p *play) awaitProgress() {
	p.t.Helper()
	before := p.applied(p.t)

	require.EventuallyWithT(p.t, func(c *assert.CollectT) {
		now := p.applied(c)
		require.Len(c, now, p.partitions*keysPerPartition)
		for key := range now {
			require.Greater(c, len(now[key]), len(before[key]), "key %s", key)
		}
	}, patience, poll)
}

// requireExactlyOnce waits for the last record of each key. It then checks that no record was lost, applied twice, or
// applied out of order within its key.
func (p *play) requireExactlyOnce() {
	p.t.Helper()
	require.EventuallyWithT(p.t, func(c *assert.CollectT) {
		got := p.applied(c)
		for key, values := range p.want {
			require.Contains(c, got[key], values[len(values)-1], "key %s", key)
		}
	}, patience, poll)

	require.Equal(p.t, p.want, p.applied(p.t))
}
