//go:build kafka && unix

package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/kafkatest"
)

// These plays share the Kafka group "billing", so they run in sequence.
func TestMigration(t *testing.T) {
	t.Parallel()
	broker := kafkatest.Start(t, "group.initial.rebalance.delay.ms=0")

	t.Run("ThereAndBack", func(t *testing.T) { playThereAndBack(t, broker) })
	t.Run("OutOfRange", func(t *testing.T) { playOutOfRange(t, broker) })
}

func playThereAndBack(t *testing.T, broker *kafkatest.Broker) {
	p := newPlay(t, broker, 2)

	// Kafka's group handles partition 0. Partition 1 is empty, and has no committed offset.
	first := p.records(10)[:10]
	p.send(p.client(), first)
	p.expect(first)
	member := p.applyInKafkaGroup(10, kgo.NewOffset().AtStart())
	p.requireRefusal("import-offsets", "not Empty")
	member.Close()

	// Tenure takes over, with a backlog in both.
	p.produce(10)
	p.migrate("import-offsets")
	a := p.start("a")
	p.requireExactlyOnce()
	p.requireRefusal("export-offsets", "have owners")
	p.stop(a)

	// Kafka's group takes over again.
	p.produce(10)
	p.migrate("export-offsets")
	p.migrate("export-offsets")
	p.applyInKafkaGroup(20, kgo.NewOffset().AtEnd()).Close()
	p.requireExactlyOnce()

	// Another export would now repeat those records.
	p.requireRefusal("export-offsets", "add --allow-rewind")

	// A second attempt must delete the checkpoints of the first.
	p.produce(10)
	p.requireRefusal("import-offsets", "tenure checkpoint delete")
	p.operate("checkpoint delete", "--all")
	p.migrate("import-offsets")
	p.start("a")
	p.requireExactlyOnce()
}

func playOutOfRange(t *testing.T, broker *kafkatest.Broker) {
	p := newPlay(t, broker, 2)
	p.send(p.client(), p.records(10))
	commit := func(next int64) {
		var offsets kadm.Offsets
		offsets.AddOffset(p.topic, 0, next, -1)
		require.NoError(t, p.admin().CommitAllOffsets(t.Context(), "billing", offsets))
	}

	// Neither group has read the topic.
	p.requireRefusal("import-offsets", "has no offsets")
	p.requireRefusal("export-offsets", "has no checkpoints")

	// An offset beyond the end would skip the next record.
	commit(11)
	p.requireRefusal("import-offsets", "but ends at")
	commit(10)
	p.migrate("import-offsets")

	// An export that is meant to repeat records lowers the offset, so that another one finds it equal.
	p.operate("checkpoint reset", "0", "--to", "sequence:4", "--no-offset")
	p.requireRefusal("export-offsets", "from offset 10 to 5")
	p.migrate("export-offsets --allow-rewind")
	p.migrate("export-offsets")

	// The topic is recreated, and is empty at the export. Only partition 0 has a checkpoint, from the old topic.
	p.recreateTopic()
	p.operate("checkpoint delete", "1")
	p.migrate("export-offsets")

	// A consumer that would start at the end still gets all records.
	p.produce(20)
	p.applyInKafkaGroup(40, kgo.NewOffset().AtEnd()).Close()
	p.requireExactlyOnce()
}

// sarama 1.62.0 commits the leader epoch 0 in a transaction, whatever the record's is.
func TestMigration_OldLeaderEpoch(t *testing.T) {
	t.Parallel()
	broker := kafkatest.Start(t, "group.initial.rebalance.delay.ms=0")
	p := newPlay(t, broker, 1)

	// The leader changes after 10 records, and Kafka's group handles 30.
	p.produce(10)
	snapshot := broker.Snapshot(t)
	broker.Stop(t)
	broker.Restart(t)
	p.produce(20)
	p.applyInKafkaGroup(30, kgo.NewOffset().AtStart()).Close()

	var offsets kadm.Offsets
	offsets.AddOffset(p.topic, 0, 30, 0)
	require.NoError(t, p.admin().CommitAllOffsets(t.Context(), "billing", offsets))

	// A log that was truncated at 10 and has grown back would look the same, so the operator decides.
	p.requireRefusal("import-offsets", "add --ignore-epochs")
	p.migrate("import-offsets --ignore-epochs")

	// The checkpoint has the record's own epoch.
	exported, err := p.tenure("checkpoint export")
	require.NoError(t, err)
	require.Regexp(t, `"29@epoch[1-9]`, string(exported))

	// The partition is healthy.
	p.produce(10)
	a := p.start("a")
	p.requireExactlyOnce()
	p.stop(a)

	// A real truncation still pauses it.
	broker.Restore(t, snapshot)
	broker.Restart(t)
	p.produce(5)
	p.start("a")
	p.awaitPartitions(func(c *assert.CollectT, all []partition) {
		require.Contains(c, fmt.Sprint(all[0].Controls), "tenure checkpoint truncate")
	})
}

// applyInKafkaGroup applies and commits n records as a member of Kafka's own group, which it returns. A partition
// without a valid offset starts at fallback.
func (p *play) applyInKafkaGroup(n int, fallback kgo.Offset) *kgo.Client {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.t.Context(), patience)
	defer cancel()

	member := p.client(kgo.ConsumerGroup("billing"), kgo.ConsumeTopics(p.topic), kgo.ConsumeResetOffset(fallback))
	for n > 0 {
		fetches := member.PollFetches(ctx)
		require.NoError(p.t, fetches.Err())

		for r := range fetches.RecordsAll() {
			_, err := p.db.ExecContext(ctx, `insert into orders (customer, body) values ($1, $2)`, r.Key, r.Value)
			require.NoError(p.t, err)
			n--
		}
	}

	require.NoError(p.t, member.CommitUncommittedOffsets(ctx))
	return member
}

// runExample runs a command of the example, and returns its output.
func (p *play) runExample(command string) (string, error) {
	cmd := testkit.Command(os.Args[0], strings.Fields(command)...)
	cmd.Env = append([]string{exampleEnv + "=1"}, p.env...)

	out, err := cmd.CombinedOutput()
	return string(out), err
}

func (p *play) migrate(command string) {
	p.t.Helper()
	out, err := p.runExample(command)
	require.NoError(p.t, err, out)
}

func (p *play) requireRefusal(command, reason string) {
	p.t.Helper()
	out, err := p.runExample(command)
	require.Error(p.t, err)
	require.Contains(p.t, out, reason)
}
