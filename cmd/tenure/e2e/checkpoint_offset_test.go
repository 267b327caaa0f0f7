package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// offsetWorker resumes at its offset, and fails at event 4. In partition 0 it also reports sequence numbers.
const offsetWorker = `
p=$TENURE_WORKER_PARTITION n=${TENURE_WORKER_OFFSET:-0}
while n=$((n + 1)); [ $n -le 6 ]; do
	[ $n = 4 ] && exit 1
	echo $n >>"$BEATS/$p"
	[ $p = 0 ] && number="\"sequence_number\":$n," || number=
	echo "{$number\"offset\":\"$n\"}" >&3 && read -r _ <&4
done
exec sleep 600`

func TestEventSkip_WorkerWithOffsetsRepeatsNothing(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 2)
	f.run("--", "sh", "-c", offsetWorker)

	eventually := func(holds func() bool) {
		t.Helper()
		require.Eventually(t, holds, time.Minute, 20*time.Millisecond)
	}

	// Both workers reach the event that fails. The operator pauses them, so that no restart disturbs a command.
	eventually(func() bool {
		return strings.Count(f.operate("checkpoint export orders/billing").stdout, `"offset":"3"`) == 2
	})
	f.operate("partition pause orders/billing 0 1").require(t, exitOK)

	// Neither way to skip the event may drop the offset.
	f.operate("event skip orders/billing 0 4").
		require(t, exitUsage, "(at sequence:3,offset:3)",
			"tenure event skip local/orders/billing 0 4 --offset OFFSET --endpoints "+f.endpoints+"\n")
	f.operate("checkpoint reset orders/billing 1 --to sequence:4").
		require(t, exitUsage,
			"tenure checkpoint reset local/orders/billing 1 --to sequence:4,offset:OFFSET --endpoints "+f.endpoints+"\n")
	f.operate("event skip orders/billing 1 4").
		require(t, exitUsage,
			"tenure checkpoint reset orders/billing 1 --force --to offset:OFFSET --endpoints "+f.endpoints+"\n")

	// The operator follows the advice, and each worker continues after the event.
	f.operate("event skip orders/billing 0 4 --offset 4").require(t, exitOK)
	f.operate("checkpoint reset orders/billing 1 --to sequence:4,offset:4").require(t, exitOK)
	f.operate("partition resume orders/billing 0 1").require(t, exitOK)

	for _, id := range f.ids {
		var handled []byte
		eventually(func() bool {
			handled, _ = os.ReadFile(filepath.Join(f.beats, id)) // After an error, we try again.
			return strings.HasSuffix(string(handled), "6\n")
		})

		require.Equal(t, "1\n2\n3\n5\n6\n", string(handled), "partition %s", id)
	}
}

// offsetDroppers are the commands that would leave partition 0 with a sequence number only.
var offsetDroppers = []string{
	"checkpoint reset shop/orders 0 --to sequence:7",
	"checkpoint truncate shop/orders 0 --after 7",
	"event skip shop/orders 0 42",
}

const checkpointWithOffset = `{"sequence_number":41,"offset":"e7"}`

func TestRewrite_DropsOffsetOnlyWithNoOffset(t *testing.T) {
	t.Parallel()
	s := see(t)

	for _, line := range offsetDroppers {
		s.put(ordersCheckpoints+"0", checkpointWithOffset)

		r := s.command(strings.Fields(line)...)
		r.require(t, exitUsage, "would lose their offsets", "--no-offset")
		require.NotContains(t, r.stderr, "eventhubs")
		require.JSONEq(t, checkpointWithOffset, s.storedCheckpoint("0"))

		s.succeed(line + " --no-offset")
		require.NotContains(t, s.storedCheckpoint("0"), "offset")
	}
}

// A consumer's stream accepts any sequence number. Each of these records shows that the partition has a consumer.
func TestRewrite_ConsumerNeedsNoOffset(t *testing.T) {
	t.Parallel()
	s := see(t)

	for key, value := range map[string]string{
		"control/pause/0": `{"reason":"the stream has gone back","failed":true}`,
		"member/a":        `{"owner_id":"a","consumer":true}`,
	} {
		key = "/tenure/v1/local/shop/orders/" + key
		for _, line := range offsetDroppers {
			s.put(ordersCheckpoints+"0", checkpointWithOffset)
			s.put(key, value)
			s.succeed(line)
		}

		_, err := s.client.Delete(t.Context(), key)
		require.NoError(t, err)
	}
}

func TestCheckpointImport_HandwrittenLineKeepsOffset(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.put(ordersCheckpoints+"0", checkpointWithOffset)
	line := "checkpoint import shop/orders " + fileWith(t, `{"group":"shop/orders","partition":"0","sequence_number":7}`)

	s.operate(line).require(t, exitUsage, "would lose their offsets")
	s.succeed(line + " --no-offset")
}

func TestRewrite_KeepsOffsetForSDKClients(t *testing.T) {
	t.Parallel()
	s := see(t)

	s.put(ordersCheckpoints+"0", checkpointWithOffset)
	s.put("/tenure/v1/local/shop/orders/member/a", `{"owner_id":"a","consumer":true}`)
	s.put("/tenure/v1/local/shop/orders/processor/1", `{"host":"web-3"}`)

	s.operate("event skip shop/orders 0 42").require(t, exitUsage, "would lose their offsets")
}

func TestRewrite_KeepsOffsetIfAnyMemberMayNeedIt(t *testing.T) {
	t.Parallel()
	s := see(t)

	// A rollout replaces workers by a consumer. Either may get the partition next.
	s.put(ordersCheckpoints+"0", checkpointWithOffset)
	s.put("/tenure/v1/local/shop/orders/member/new", `{"owner_id":"new","consumer":true}`)
	s.put("/tenure/v1/local/shop/orders/member/old", `{"owner_id":"old"}`)

	for _, line := range offsetDroppers {
		s.operate(line).require(t, exitUsage, "would lose their offsets")
	}
}

func TestCheckpointReset_SourceSuppliesOffsetAndEnd(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.put(ordersCheckpoints+"0", checkpointWithOffset)
	reset := "checkpoint reset shop/orders 0 --source files:" + folderWith(t, map[string]string{"0": "one\ntwo\n"})

	s.command(strings.Fields(reset+" --to sequence:2")...).
		require(t, exitUsage, "beyond the end of the stream, which is at sequence:1,offset:8@")

	s.succeed(reset + " --to sequence:0")
	require.Contains(t, s.storedCheckpoint("0"), `"offset":"4@`)
}

func TestEventSkip_AdvisesSourceOnlyForHub(t *testing.T) {
	t.Parallel()
	s := see(t)

	s.command("event", "skip", "orders/billing", "3", "0").
		require(t, exitUsage, "tenure checkpoint reset orders/billing 3 --force --to sequence:0\n")
	s.command("event", "skip", "orders/$Default", "0", "0").
		require(t, exitUsage, "'orders/$Default' 0 --force --to sequence:0 --source eventhubs\n")
}
