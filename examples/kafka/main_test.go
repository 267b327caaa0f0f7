//go:build kafka && unix

package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/tenure-go/tenure/consumer/consumertest"
	"github.com/tenure-go/tenure/examples/kafka/kafkastream"
	"github.com/tenure-go/tenure/integration/testkit/kafkatest"
)

// These plays do not disturb the broker, so they share one.
func TestExample(t *testing.T) {
	t.Parallel()
	broker := kafkatest.Start(t, "log.cleaner.backoff.ms=500")

	for name, run := range map[string]func(*testing.T, *kafkatest.Broker){
		"CheckStream":           playCheckStream,
		"JoinAndDeploy":         playJoinAndDeploy,
		"Kill":                  playKill,
		"AddedPartitions":       playAddedPartitions,
		"LargeRecord":           playLargeRecord,
		"Compaction":            playCompaction,
		"AbortedTransactions":   playAbortedTransactions,
		"ExpiredTransaction":    playExpiredTransaction,
		"RunToEnd":              playRunToEnd,
		"RecreatedWhileRunning": playRecreatedWhileRunning,
		"RecreatedWhileStopped": playRecreatedWhileStopped,
		"ResetToOffset":         playResetToOffset,
		"EditedCheckpoint":      playEditedCheckpoint,
		"GiveUpBacklog":         playGiveUpBacklog,
		"TwoClusterNames":       playTwoClusterNames,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			run(t, broker)
		})
	}
}

// The partition has lost its first records, has an aborted transaction, and ends with a transaction's marker.
func playCheckStream(t *testing.T, broker *kafkatest.Broker) {
	p := newPlay(t, broker, 1)
	p.produce(10)
	client := p.client(kgo.TransactionalID(p.topic))
	p.transact(client, 10, kgo.TryAbort)
	p.transact(client, 10, kgo.TryCommit)
	p.awaitStableOffsets(10 + 2*(10+1))

	var firstKept kadm.Offsets
	firstKept.AddOffset(p.topic, 0, 5, -1)
	deleted, err := p.admin().DeleteRecords(t.Context(), firstKept)
	require.NoError(t, err)
	require.NoError(t, deleted.Error())

	stream, err := kafkastream.New("eu", p.topic, "check", kgo.SeedBrokers(broker.Addr()))
	require.NoError(t, err)
	defer stream.Close()

	want := []string{"6", "7", "8", "9", "10", "21", "22", "23", "24", "25", "26", "27", "28", "29", "30"}
	value := func(r *kgo.Record) string { return string(r.Value) }
	begin := func(ctx context.Context) (string, func() error, error) {
		writer := p.client(kgo.TransactionalID(rand.Text()))
		if err := writer.BeginTransaction(); err != nil {
			return "", nil, err
		}

		record := &kgo.Record{Value: []byte(rand.Text())}
		commit := func() error { return writer.EndTransaction(ctx, kgo.TryCommit) }
		return value(record), commit, writer.ProduceSync(ctx, record).FirstErr()
	}

	options := &consumertest.StreamOptions[string]{Begin: begin}
	require.NoError(t, consumertest.CheckStream(t.Context(), stream, "0", want, value, options))
}

func playJoinAndDeploy(t *testing.T, broker *kafkatest.Broker) {
	p := newPlay(t, broker, 4)
	settle := func(owners ...string) {
		p.awaitOwners(owners...)
		p.awaitProgress()
	}

	p.whileProducing(func() {
		a := p.start("a")
		settle("a")

		b := p.start("b")
		settle("a", "b")

		p.start("new-a")
		p.stop(a)
		settle("new-a", "b")

		p.start("new-b")
		p.stop(b)
		settle("new-a", "new-b")
	})
	p.requireExactlyOnce()
}

func playKill(t *testing.T, broker *kafkatest.Broker) {
	p := newPlay(t, broker, 4)

	p.whileProducing(func() {
		a := p.start("a")
		p.start("b")
		p.awaitOwners("a", "b")
		p.awaitProgress()

		a.Kill()
		p.awaitOwners("b")
	})
	p.requireExactlyOnce()
}

func playAddedPartitions(t *testing.T, broker *kafkatest.Broker) {
	p := newPlay(t, broker, 2)
	p.produce(40)
	p.start("a")
	p.requireExactlyOnce()

	p.partitions = 4
	added, err := p.admin().UpdatePartitions(t.Context(), p.partitions, p.topic)
	require.NoError(t, err)
	require.NoError(t, added.Error())

	// The controller responds before the broker knows of the new partitions, and a producer would reject them.
	require.Eventually(t, func() bool {
		topics, err := p.admin().ListTopics(t.Context(), p.topic)
		return err == nil && len(topics[p.topic].Partitions) == p.partitions
	}, patience, poll)

	p.produce(40)
	p.requireExactlyOnce()
}

func playLargeRecord(t *testing.T, broker *kafkatest.Broker) {
	p := newPlay(t, broker, 1)
	p.produce(10)

	// One record in the middle of the log is eight times as large as the limit of a fetch.
	large := p.records(1)
	large[0].Value = bytes.Repeat([]byte("x"), 512<<10)
	p.send(p.client(kgo.ProducerBatchCompression(kgo.NoCompression())), large)
	p.expect(large)
	p.produce(10)

	// It is applied, and so are those behind it.
	a := p.start("a")
	p.requireExactlyOnce()
	p.stop(a)
}

// While the fleet is stopped, compaction removes the records on both sides of the checkpoint.
func playCompaction(t *testing.T, broker *kafkatest.Broker) {
	p := newPlay(t, broker, 1, "cleanup.policy=compact", "segment.ms=100", "min.cleanable.dirty.ratio=0")
	a := p.start("a")
	p.produce(keysPerPartition)
	p.requireExactlyOnce()
	p.stop(a)

	// Only the last record of each key survives.
	client := p.client()
	p.send(client, p.records(200))
	p.produce(keysPerPartition)

	// Kafka compacts a segment only after a record has started the next one.
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		filler := p.records(1)
		filler[0].Key = fmt.Appendf(nil, "filler %s", filler[0].Value)
		p.send(client, filler)
		p.expect(filler)

		reader := p.client(kgo.ConsumeTopics(p.topic))
		defer reader.Close()
		first := reader.PollRecords(t.Context(), 1).Records()
		require.Len(c, first, 1)
		require.EqualValues(c, keysPerPartition+200, first[0].Offset)
	}, patience, 4*poll)

	p.start("a")
	p.requireExactlyOnce()
}

func playAbortedTransactions(t *testing.T, broker *kafkatest.Broker) {
	p := newPlay(t, broker, 2)
	p.start("a")
	p.awaitOwners("a")

	client := p.client(kgo.TransactionalID(p.topic))
	for range 3 {
		p.transact(client, 20, kgo.TryCommit)
		p.transact(client, 20, kgo.TryAbort)
	}

	// The checkpoints pass the last aborted records and their marker, so no lag remains.
	p.awaitPartitions(func(c *assert.CollectT, all []partition) {
		for _, partition := range all {
			assert.EqualValues(c, 6*(20+1)-1, partition.Checkpoint.SequenceNumber)
		}
	})
	p.requireExactlyOnce()
}

// Retention deletes the first records of a transaction that is still open. Its last stable offset is then below the
// start of the log.
func playExpiredTransaction(t *testing.T, broker *kafkatest.Broker) {
	p := newPlay(t, broker, 1)
	writer := p.client(kgo.TransactionalID(p.topic), kgo.TransactionTimeout(5*time.Minute))
	records := p.records(10)
	require.NoError(t, writer.BeginTransaction())
	p.send(writer, records)

	var firstKept kadm.Offsets
	firstKept.AddOffset(p.topic, 0, 4, -1)
	deleted, err := p.admin().DeleteRecords(t.Context(), firstKept)
	require.NoError(t, err)
	require.NoError(t, deleted.Error())

	// The partition starts at the first record that is left, and waits for the transaction.
	p.start("a")
	p.awaitPartitions(func(c *assert.CollectT, all []partition) {
		assert.EqualValues(c, 3, all[0].Checkpoint.SequenceNumber)
		assert.Empty(c, all[0].Condition.Error)
	})

	require.NoError(t, writer.EndTransaction(t.Context(), kgo.TryCommit))
	p.expect(records[4:])
	p.requireExactlyOnce()
}

// The new topic is longer than the old one, so only its ID tells them apart.
func playRecreatedWhileRunning(t *testing.T, broker *kafkatest.Broker) {
	p := newPlay(t, broker, 2)
	p.produce(40)
	p.start("a")
	p.requireExactlyOnce()

	p.recreateTopic()
	p.produce(100)
	p.requireExactlyOnce()
}

func playRecreatedWhileStopped(t *testing.T, broker *kafkatest.Broker) {
	p := newPlay(t, broker, 2)
	p.produce(40)
	a := p.start("a")
	p.requireExactlyOnce()
	p.stop(a)

	p.recreateTopic()
	p.produce(100)
	p.start("a")
	p.requireExactlyOnce()
}

// An operator who knows Kafka types "offset:10", but Kafka's offsets are this stream's sequence numbers.
func playResetToOffset(t *testing.T, broker *kafkatest.Broker) {
	p := newPlay(t, broker, 1)
	p.produce(40)
	p.start("a")
	p.requireExactlyOnce()

	p.operate("checkpoint reset", "0", "--force", "--to", "offset:10")
	p.awaitPartitions(func(c *assert.CollectT, all []partition) {
		assert.Contains(c, all[0].Condition.Error, "sequence")
	})

	p.operate("checkpoint reset", "0", "--force", "--to", "sequence:10")
	p.produce(40)
	p.requireExactlyOnce()
}

func playEditedCheckpoint(t *testing.T, broker *kafkatest.Broker) {
	p := newPlay(t, broker, 1)
	p.produce(20)
	a := p.start("a")
	p.requireExactlyOnce()
	p.stop(a)

	// The operator moves the checkpoint back, and keeps the offset of a record from a later leader epoch.
	p.operate("checkpoint reset", "0", "--to", "sequence:4,offset:19@epoch5")

	// That is not a truncation.
	p.produce(20)
	p.start("a")
	p.requireExactlyOnce()
}

// The steps are those of docs/runbooks/growing-lag.md.
func playGiveUpBacklog(t *testing.T, broker *kafkatest.Broker) {
	p := newPlay(t, broker, 1)
	p.produce(10)
	a := p.start("a")
	p.requireExactlyOnce()
	p.stop(a)

	// A backlog builds up, and the operator resets the partition to its end offset minus 1.
	p.send(p.client(), p.records(100))
	ends, err := p.admin().ListEndOffsets(t.Context(), p.topic)
	require.NoError(t, err)
	p.operate("checkpoint reset", "0", "--to", fmt.Sprint("sequence:", ends[p.topic][0].Offset-1), "--no-offset")

	// Only the later records are applied.
	p.produce(10)
	p.start("a")
	p.requireExactlyOnce()
}

func playTwoClusterNames(t *testing.T, broker *kafkatest.Broker) {
	eu := newPlay(t, broker, 2)
	eu.produce(10)
	eu.start("eu")
	eu.requireExactlyOnce()

	// A second fleet has the same etcd prefix, topic and group. It shares neither partitions nor checkpoints.
	us := newPlay(t, broker, 2)
	us.env = append(us.env, "KAFKA_CLUSTER=us", "KAFKA_TOPIC="+eu.topic, "TENURE_PREFIX=/"+eu.topic)
	us.want = eu.want
	us.start("us")
	us.requireExactlyOnce()
	eu.awaitOwners("eu")
}

func TestExample_WaitsForBroker(t *testing.T) {
	t.Parallel()
	broker := kafkatest.Start(t)
	p := newPlay(t, broker, 6)
	p.produce(40)
	p.start("a")
	b := p.start("b")
	p.awaitOwners("a", "b")
	p.requireExactlyOnce()
	before := p.awaitOwners("a", "b")

	// This process cannot list the partitions. It waits, and the others keep their claims.
	broker.Stop(t)
	c := p.start("c")
	p.awaitLog("c")
	p.requireSameClaims(before)

	// It is frozen during the restart, because its join would rightly move partitions.
	require.NoError(t, c.Signal(syscall.SIGSTOP))
	broker.Restart(t)
	p.produce(40)
	p.requireExactlyOnce()
	p.requireSameClaims(before)

	require.NoError(t, c.Signal(syscall.SIGCONT))
	p.awaitOwners("a", "b", "c")
	p.stop(b)
	p.produce(40)
	p.requireExactlyOnce()
}

// The broker goes back to a snapshot with 40 records in each partition, after 100 were applied.
func TestExample_PausesAfterRestore(t *testing.T) {
	t.Parallel()
	const survivors, lost = 40, 60

	for name, test := range map[string]struct {
		isStopped bool
		restarts  int // between the snapshot and the lost records. Each raises the leader epoch.
		added     int // after the restore
	}{
		"Running":          {added: 20},
		"StoppedShorter":   {isStopped: true, added: 20},
		"StoppedOvertaken": {isStopped: true, added: 100},
		"UnknownEpoch":     {isStopped: true, added: 100, restarts: 2},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			broker := kafkatest.Start(t)
			p := newPlay(t, broker, 2)
			p.produce(survivors)
			snapshot := broker.Snapshot(t)

			for range test.restarts {
				broker.Stop(t)
				broker.Restart(t)
			}
			p.produce(lost)
			a := p.start("a")
			p.requireExactlyOnce()
			before := p.applied(t)
			if test.isStopped {
				p.stop(a)
			}

			broker.Restore(t, snapshot)
			broker.Restart(t)
			p.produce(test.added)
			if test.isStopped {
				p.start("a")
			}

			paused := p.awaitPartitions(func(c *assert.CollectT, all []partition) {
				for _, partition := range all {
					require.Equal(c, "failing", partition.Condition.State)
					require.Contains(c, fmt.Sprint(partition.Controls), "tenure checkpoint truncate")
				}
			})

			// The pause outlasts the log's growth beyond the checkpoint.
			p.produce(100)
			require.Equal(t, before, p.applied(t))

			for _, partition := range paused {
				p.operate("checkpoint truncate", partition.ID, "--after", fmt.Sprint(survivors-1))
				p.operate("partition resume", partition.ID)
			}
			p.requireExactlyOnce()
		})
	}
}
