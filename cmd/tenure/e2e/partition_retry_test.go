package e2e

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/consumertest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/background"
)

// storedCheckpoint returns the record of a checkpoint in the group shop/orders.
func (s *seen) storedCheckpoint(partition string) string {
	s.t.Helper()

	response, err := s.client.Get(s.t.Context(), ordersCheckpoints+partition)
	require.NoError(s.t, err)

	return string(response.Kvs[0].Value)
}

const ordersCheckpoints = "/tenure/v1/local/shop/orders/checkpoint/"

func TestPartitionRetry_EndsOnlyDelaysOfEvents(t *testing.T) {
	t.Parallel()
	s := see(t)

	// Two events wait, and one of them has used attempts.
	s.put(ordersCheckpoints+"0", `{"sequence_number":41,"ahead":"41,0,2,5","ledger":"v7",`+
		`"retries":"42,attempts=2,due=2100-01-01T00:00:00Z 43,due=2100-01-01T00:00:00Z"}`)

	// The delays end, and the rest of the checkpoint stays.
	result := s.command("partition", "retry", "shop/orders", "0")
	result.require(t, exitOK)
	require.Equal(t, "partition 0 is retried when a member starts\n", result.stderr)
	require.Contains(t, s.storedCheckpoint("0"), `"ahead":"41,0,2,5","retries":"42,attempts=2","ledger":"v7"`)

	// Nothing is left to retry.
	s.command("partition", "retry", "shop/orders", "0").require(t, exitFailure, "are not delayed: 0")
}

func TestPartitionRetry_RetriesSomeAndNamesTheOthers(t *testing.T) {
	t.Parallel()
	s := see(t)

	// Partitions 0 and 2 have delayed events, and partition 1 has an event that has only failed.
	const delayed = `{"sequence_number":41,"retries":"42,due=2100-01-01T00:00:00Z"}`
	const failed = `{"sequence_number":41,"retries":"42,attempts=2"}`
	s.put(ordersCheckpoints+"0", delayed)
	s.put(ordersCheckpoints+"1", failed)
	s.put(ordersCheckpoints+"2", delayed)

	// The operator names all three, and one of them twice.
	result := s.command("partition", "retry", "shop/orders", "2", "0", "1", "2")

	result.require(t, exitFailure, "are not delayed: 1")
	require.Equal(t, 2, strings.Count(result.stderr, "is retried"))
	require.NotContains(t, s.storedCheckpoint("0"), "due=")
	require.JSONEq(t, failed, s.storedCheckpoint("1"))
	require.NotContains(t, s.storedCheckpoint("2"), "due=")
}

// startFailing starts two members of shop/orders. The handler of its only partition stores a checkpoint and fails
// twice, the second time with a delay of an hour. The channel is closed when it restarts after that.
func (s *seen) startFailing() (restarted <-chan struct{}) {
	s.t.Helper()

	var runs atomic.Int64
	third := make(chan struct{})
	handler := func(ctx context.Context, p *balancer.Partition) error {
		switch runs.Add(1) {
		case 1:
			return errors.Join(p.Checkpoint(tenure.At(3)), errors.New("poison"))
		case 2:
			return tenure.RetryAfter(time.Hour, errors.New("poison"))
		case 3:
			close(third)
		}

		<-ctx.Done()
		return nil
	}

	for _, id := range []string{"a", "b"} {
		member, err := balancer.New(s.client, tenure.NewGroup("shop", "orders"), balancer.Fixed("0"), handler,
			&balancer.Options{OwnerID: id})
		require.NoError(s.t, err)

		s.t.Cleanup(background.Start(s.t.Context(), func(ctx context.Context) { _ = member.Run(ctx) }))
	}

	require.Eventually(s.t, func() bool { return s.stored("/tenure/v1/local/shop/orders/report/failure/0") != "" },
		harness.Timeout, 10*time.Millisecond)

	return third
}

func TestCommands_EndBackoffOfHandler(t *testing.T) {
	t.Parallel()

	for _, commands := range [][]string{
		{"partition retry shop/orders 0"},
		{"event skip shop/orders 0 4"},
		{"checkpoint reset shop/orders 0 --to sequence:4 --force"},
		{"checkpoint delete shop/orders 0 --force"},
		{"partition pause shop/orders 0", "partition resume shop/orders 0"},
	} {
		t.Run(commands[0], func(t *testing.T) {
			t.Parallel()
			s := see(t)
			restarted := s.startFailing()

			for _, args := range commands {
				s.operate(args).require(t, exitOK)
			}

			select {
			case <-restarted:
			case <-time.After(harness.Timeout):
				require.Fail(t, "the handler still waits")
			}
		})
	}
}

func TestPartitionRetry_FailsUnlessHandlerRestarts(t *testing.T) {
	t.Parallel()
	s := see(t)

	// The handler of partition 0 ignores its canceled context, so its owner cannot start another.
	s.put(billingKeys+"member/pod-2", `{"owner_id":"pod-2","overdue":["0"]}`)
	s.put(billingKeys+"report/failure/0", `{"owner_id":"pod-2","count":7,"seconds":60}`)
	s.operate("partition retry orders/billing 0").require(t, exitFailure, "cannot restart", "Restart pod-2.")

	// Now it only fails, but its owner does not claim the partition again.
	s.put(billingKeys+"report/failure/0", `{"owner_id":"pod-2","count":7}`)
	s.operate("partition retry orders/billing 0 --timeout 1ms").require(t, exitFailure, "still retrying: 0")

	// Partition 4 has a delayed event, but is paused.
	s.put(billingKeys+"checkpoint/4", `{"sequence_number":41,"retries":"42,due=2100-01-01T00:00:00Z"}`)
	s.operate("partition retry orders/billing 4").require(t, exitFailure, "partition resume local/orders/billing 4")
}

func TestEventSkip_KeepsAttemptsOfOtherEvents(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.put(ordersCheckpoints+"0", `{"sequence_number":41,"ahead":"41,0,2,5","retries":"42,attempts=2"}`)

	s.command("event", "skip", "shop/orders", "0", "43").require(t, exitOK)

	require.Contains(t, s.storedCheckpoint("0"), `"retries":"42,attempts=2"`)
}

// The position does not change, but the reset must not be omitted.
func TestCheckpointReset_ClearsRetries(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.put(ordersCheckpoints+"0", `{"sequence_number":41,"retries":"42,attempts=2"}`)

	s.command("checkpoint", "reset", "shop/orders", "0", "--to", "sequence:41").require(t, exitOK)

	require.NotContains(t, s.storedCheckpoint("0"), "retries")
}

func TestPartitionRetry_AllowsSkips(t *testing.T) {
	t.Parallel()
	s := see(t)

	// Partition 0 has stopped after ten skips, and partition 1 is healthy.
	s.put(ordersCheckpoints+"0", `{"sequence_number":41,"skips":10}`)
	s.put(ordersCheckpoints+"1", `{"sequence_number":41}`)

	result := s.command("partition", "retry", "shop/orders", "0", "1", "--allow-skips", "30")
	result.require(t, exitFailure, "may skip 30 more", "are not delayed: 1")
	require.Contains(t, result.stdout, `"skips":10`)
	require.Contains(t, s.storedCheckpoint("0"), `"skips":10,"skip_limit":40`)
	require.NotContains(t, s.storedCheckpoint("1"), "skip_limit")

	// An export has only fields that earlier versions know.
	export := s.command("checkpoint", "export", "shop/orders")
	require.Contains(t, export.stdout, `"skips":10`)
	require.NotContains(t, export.stdout, "skip_limit")

	// The undo takes the allowance back.
	undo := filepath.Join(t.TempDir(), "undo.jsonl")
	require.NoError(t, os.WriteFile(undo, []byte(result.stdout), 0o600))
	s.command("checkpoint", "import", "shop/orders", undo, "--force").require(t, exitOK)
	require.NotContains(t, s.storedCheckpoint("0"), "skip_limit")

	s.command("partition", "retry", "shop/orders", "0", "--allow-skips", "-1").require(t, exitUsage, "at least 0")
}

func TestPartitionRetry_IsAdvisedForBurst(t *testing.T) {
	t.Parallel()
	s := see(t)

	stream := consumertest.NewStream[int](tenure.NewGroup("shop", "orders"), 1)
	stream.Append("0", make([]int, 40)...)

	var deadLetters atomic.Int64
	handler := consumer.Each(func(context.Context, consumer.Event[int]) error {
		return tenure.Permanent(errors.New("not JSON"))
	}).OnSkip(func(context.Context, consumer.Event[int], error) error {
		deadLetters.Add(1)
		return nil
	})

	c, err := consumer.New(s.client, stream, handler, &consumer.Options{RetryDelay: 10 * time.Millisecond})
	require.NoError(t, err)
	t.Cleanup(background.Start(t.Context(), func(ctx context.Context) { _ = c.Run(ctx) }))

	// The partition stops after ten events. Only the command that helps is advised.
	require.Eventually(t, func() bool { return s.stored("/tenure/v1/local/shop/orders/report/failure/0") != "" },
		harness.Timeout, 10*time.Millisecond)

	shown := s.command("partition", "show", "shop/orders", "0").stdout
	require.Contains(t, shown, "--allow-skips 100")
	require.NotContains(t, shown, "tenure event skip")

	s.command("partition", "retry", "shop/orders", "0", "--allow-skips", "100").require(t, exitOK)
	require.Eventually(t, func() bool { return deadLetters.Load() == 40 }, harness.Timeout, 10*time.Millisecond)
}
