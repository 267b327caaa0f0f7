// Package kafkastream reads a Kafka topic as a [consumer.Stream]. It is an example to copy, not a supported package.
//
// A position's sequence number is the Kafka offset of the last handled record, which is one less than what a Kafka
// group commits. Its offset adds that record's leader epoch, as in "812@epoch3", and its generation is the topic's ID.
// The stream has [consumer.Bounds], so the consumer decides where each reader starts.
//
// Leader epochs reveal a truncated log even after it has grown back. But a restore of the whole cluster can reuse the
// epochs too, if a broker was restarted since the backup. After such a restore, keep the producers stopped until
// the consumers have started, and have seen that the log is shorter.
//
// # Limits
//
// The brokers need Kafka 3.1 or later, whose fetches have topic IDs. With 2.8 and 3.0, every read fails with
// INCONSISTENT_TOPIC_ID. Older brokers have no topic IDs at all, so a recreated topic can go unnoticed.
//
// Each partition has its own client, with two connections. 100 idle partitions take about 200 connections and 2,400
// requests a minute, compared with 4 and 60 for a member of a Kafka group.
//
// # Memory and rate
//
// Each partition's reader holds one decompressed fetch, which [consumer.Options].BufferBytes does not count. So a fetch
// is limited to 64 KiB, instead of the client's 1 MiB. On a backlog of zstd-compressed JSON in 48 partitions, with a
// slow handler and the default BufferBytes, the live heap is then 100 MiB instead of 600 MiB. A batch of records that
// exceeds the limit is still fetched whole.
//
// The price is that a partition gets only 64 KiB per round trip, which is 3 MB/s at 20 ms. With an empty handler on a
// busy machine, 8 partitions of a local broker were read at two thirds of the rate, for the same CPU time per event.
// If your handler is faster than that, and memory allows it, pass a larger [kgo.FetchMaxPartitionBytes] to [New].
package kafkastream

import (
	"context"
	"encoding/hex"
	"fmt"
	"regexp"
	"strconv"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
)

// Event is a record of the topic.
type Event = consumer.Event[*kgo.Record]

// Stream is a topic, as one consumer group reads it.
type Stream struct {
	cluster string
	topic   string
	group   string
	options []kgo.Opt
	client  *kgo.Client // for metadata and offsets. Each reader has its own client.
}

// clusterName excludes names such as "1". Tenure would take "kafka:1" for the host and port of an event hub.
var clusterName = regexp.MustCompile(`^[A-Za-z][\w.-]*$`)

// New returns the stream of a topic. options configure the connections to the brokers.
//
// cluster is your name for the Kafka cluster, such as "eu". Clusters that share an etcd need different names, or their
// consumers would form one group, and leave records of both unread. Another name starts without checkpoints.
func New(cluster, topic, group string, options ...kgo.Opt) (*Stream, error) {
	if !clusterName.MatchString(cluster) {
		return nil, fmt.Errorf("the cluster's name is %q: want one like \"eu\" that matches %v", cluster, clusterName)
	}

	client, err := kgo.NewClient(options...)
	if err != nil {
		return nil, err
	}
	return &Stream{cluster: cluster, topic: topic, group: group, options: options, client: client}, nil
}

// Close closes the stream's connections.
func (s *Stream) Close() { s.client.Close() }

// Source describes the stream. Its group is named kafka:CLUSTER/TOPIC/GROUP.
func (s *Stream) Source() consumer.Source {
	return consumer.Source{
		Group:            tenure.Group{Namespace: "kafka:" + s.cluster, Stream: s.topic, Name: s.group},
		Partitions:       s.partitions,
		Bounds:           s.bounds,
		ChecksGeneration: true, // Each fetch has the topic's ID.
	}
}

// partitions lists the topic's partitions.
func (s *Stream) partitions(ctx context.Context) ([]string, error) {
	topic, err := s.describe(ctx)
	if err != nil {
		return nil, err
	}

	var ids []string
	for _, p := range topic.Partitions {
		ids = append(ids, fmt.Sprint(p.Partition))
	}
	return ids, nil
}

// bounds reports what a partition holds, up to its first open transaction.
func (s *Stream) bounds(ctx context.Context, partition string) (consumer.Bounds, error) {
	// The ID comes first. If the topic were recreated between the requests, the other order would start the new topic
	// at an offset of the old one.
	topic, err := s.describe(ctx)
	if err != nil {
		return consumer.Bounds{}, err
	}

	const earliest, latest = -2, -1 // Kafka's special timestamps
	start, err := s.listOffset(ctx, partition, earliest)
	if err != nil {
		return consumer.Bounds{}, err
	}
	end, err := s.listOffset(ctx, partition, latest)
	if err != nil {
		return consumer.Bounds{}, err
	}

	// If the first records of an open transaction are deleted, Kafka 4.4.0 reports a last stable offset that is below the
	// start of the log. There is nothing to read then until the transaction ends.
	end = max(end, start)

	// Kafka names the next record to read, and Tenure the last one that was read.
	return consumer.Bounds{
		Generation: generation(topic.TopicID),
		Earliest:   tenure.At(start - 1),
		Latest:     tenure.At(end - 1),
	}, nil
}

// describe asks a broker about the topic. Package kadm would answer from a cache, with the ID of a deleted topic.
func (s *Stream) describe(ctx context.Context) (kmsg.MetadataResponseTopic, error) {
	request := kmsg.NewPtrMetadataRequest()
	request.Topics = []kmsg.MetadataRequestTopic{{Topic: &s.topic}}

	response, err := request.RequestWith(ctx, s.client)
	if err != nil {
		return kmsg.MetadataResponseTopic{}, err
	}
	topic := response.Topics[0]
	return topic, kerr.ErrorForCode(topic.ErrorCode)
}

// listOffset asks a partition's leader for the offset at a timestamp.
func (s *Stream) listOffset(ctx context.Context, partition string, timestamp int64) (int64, error) {
	number, err := parsePartition(partition)
	if err != nil {
		return 0, err
	}

	wanted := kmsg.NewListOffsetsRequestTopicPartition()
	wanted.Partition = number
	wanted.Timestamp = timestamp

	request := kmsg.NewPtrListOffsetsRequest()
	request.IsolationLevel = 1 // read committed
	request.Topics = []kmsg.ListOffsetsRequestTopic{
		{Topic: s.topic, Partitions: []kmsg.ListOffsetsRequestTopicPartition{wanted}},
	}

	response, err := request.RequestWith(ctx, s.client)
	if err != nil {
		return 0, err
	}
	found := response.Topics[0].Partitions[0]
	return found.Offset, kerr.ErrorForCode(found.ErrorCode)
}

func parsePartition(id string) (int32, error) {
	number, err := strconv.ParseInt(id, 10, 32)
	return int32(number), err
}

func generation(topicID [16]byte) string { return hex.EncodeToString(topicID[:]) }
