package compare_test

import (
	"context"
	"encoding/json"
	"fmt"
	"os/signal"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/etcdstore/etcdenv"
	"github.com/tenure-go/tenure/examples/kafka/kafkastream"
)

// kafkaMemberEnv makes the test binary a process of a fleet that reads Kafka. Its value is a [kafkaMember] in JSON.
const kafkaMemberEnv = "TENURE_BENCH_KAFKA_MEMBER"

// The protocols by which a fleet shares the partitions.
const (
	byTenure          = "Tenure"
	kip848            = "KIP-848"
	cooperativeSticky = "cooperative-sticky"
)

// Tenure's default TTL, and the interval at which it renews its lease.
const (
	equalTimeout   = 10 * time.Second
	equalHeartbeat = equalTimeout / 3
)

const kafkaTopic = "events"

// kafkaMember configures the processes of a fleet.
type kafkaMember struct {
	Broker        string
	Protocol      string
	EqualTimeouts bool

	// With static membership, a replacement gets the Instance of its predecessor.
	IsStatic bool
	Instance string
}

// name is also the name of the fleet's group.
func (m kafkaMember) name() string {
	if m.EqualTimeouts {
		return m.Protocol + "-10s"
	}
	return m.Protocol
}

// runKafkaMember prints the records of its partitions until it gets SIGTERM.
func runKafkaMember(spec string) error {
	var m kafkaMember
	if err := json.Unmarshal([]byte(spec), &m); err != nil {
		return err
	}

	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()

	if m.Protocol == byTenure {
		return m.consumeWithTenure(ctx)
	}
	return m.consumeInGroup(ctx)
}

func printRecord(record *kgo.Record) error {
	_, err := fmt.Println(record.Partition, record.Offset, time.Now().UnixNano())
	return err
}

func (m kafkaMember) consumeWithTenure(ctx context.Context) error {
	etcd, err := etcdenv.Connect(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { _ = etcd.Close() }()

	topic, err := kafkastream.New("eu", kafkaTopic, "bench", kgo.SeedBrokers(m.Broker))
	if err != nil {
		return err
	}
	defer topic.Close()

	handle := func(_ context.Context, event kafkastream.Event) error { return printRecord(event.Value) }

	var options consumer.Options
	if m.IsStatic {
		options.OwnerID = m.Instance
		options.Grace = 45 * time.Second // Kafka's session timeout
	}

	c, err := consumer.New(etcd, topic, consumer.Each(handle), &options)
	if err != nil {
		return err
	}
	return c.Run(ctx)
}

// consumeInGroup is a careful consumer: like Tenure's, it commits what it has handled before it gives up a partition.
func (m kafkaMember) consumeInGroup(ctx context.Context) error {
	options := []kgo.Opt{
		kgo.SeedBrokers(m.Broker),
		kgo.ConsumeTopics(kafkaTopic),
		kgo.ConsumerGroup(m.name()),
		kgo.Balancers(kgo.CooperativeStickyBalancer()),
		kgo.BlockRebalanceOnPoll(),
		kgo.AutoCommitMarks(),
	}
	switch {
	case m.Protocol == kip848: // Its timeouts are settings of the group, on the broker.
		options = append(options, kgo.ServerSideBalancer())
	case m.EqualTimeouts: // The default heartbeat, every 3 s, is already a little faster than Tenure's.
		options = append(options, kgo.SessionTimeout(equalTimeout))
	}

	if m.IsStatic {
		options = append(options, kgo.InstanceID(m.Instance))
	}

	client, err := kgo.NewClient(options...)
	if err != nil {
		return err
	}
	defer client.CloseAllowingRebalance()

	for ctx.Err() == nil {
		for record := range client.PollFetches(ctx).RecordsAll() {
			if err := printRecord(record); err != nil {
				return err
			}
			client.MarkCommitRecords(record)
		}
		client.AllowRebalance()
	}
	return client.CommitMarkedOffsets(context.WithoutCancel(ctx))
}
