package e2e

import (
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
)

// The commands show, set and delete checkpoints. They refuse partitions that have an owner.
func TestCheckpointReset_RequiresUnownedPartitions(t *testing.T) {
	t.Parallel()
	s := see(t)
	r := s.command("checkpoint", "reset", "orders/billing", "--all", "--to", "sequence:7", "--dry-run")
	r.require(t, exitFailure, "partition is owned")
	testkit.RequireGolden(t, "checkpoint-reset-dry-run.txt", r.stdout)
	r = s.command("checkpoint", "reset", "orders/billing", "--all", "--to", "sequence:7", "--force", "--no-offset",
		"--dry-run")
	r.require(t, exitFailure, "partition is owned")
	testkit.RequireGolden(t, "checkpoint-reset-take-away-dry-run.txt", r.stdout)
	list := func() string { return s.command("checkpoint", "list", "orders/billing").stdout }
	before := list()

	s.command("checkpoint", "reset", "orders/billing", "3", "0", "--to", "sequence:7").
		require(t, exitFailure, `partition is owned: "0" by "pod-2"`, "tenure partition pause", "--force")
	require.Equal(t, before, list(), "nothing changed")

	r = s.command("checkpoint", "reset", "orders/billing", "3", "--to", "offset:abc")
	r.require(t, exitOK)
	require.Contains(t, r.stderr, "1 checkpoint set, 0 deleted, 0 unchanged\n")
	require.JSONEq(t, `{"group":"local/orders/billing","partition":"3","absent":true}`, r.stdout)
	r = s.command("checkpoint", "reset", "orders/billing", "3", "0", "--to", "offset:abc", "--force")
	r.require(t, exitOK)
	require.Contains(t, r.stderr, "1 checkpoint set, 0 deleted, 1 unchanged\n")
	require.Contains(t, r.stdout, `"partition":"0","sequence_number":41,"offset":"8589934592"`)
	require.Regexp(t, `(?m)^0 +- +abc `, list())
	shown := s.command("partition", "list", "orders/billing").stdout
	require.Regexp(t, `(?m)^0 +- +- +- +abc +\d+s`, shown, "it has no owner")

	r = s.command("checkpoint", "delete", "orders/billing", "3", "11")
	r.require(t, exitOK)
	require.Contains(t, r.stderr, "0 checkpoints set, 1 deleted, 1 unchanged\n")
	require.Contains(t, r.stdout, `"partition":"3","offset":"abc"`)
	require.NotContains(t, list(), "\n3 ")
	s.put("/tenure/v1/local/orders/billing/checkpoint/4", "{")
	r = s.command("checkpoint", "delete", "orders/billing", "4")
	r.require(t, exitOK)
	require.Contains(t, r.stderr, "1 deleted, 0 unchanged\n", "a corrupt checkpoint can be deleted")

	for args, words := range map[string][]string{
		"checkpoint reset orders/billing 3":                     {"--to is missing"},
		"checkpoint reset orders/billing 3 --to yesterday":      {`invalid --to: "yesterday" is not earliest`},
		"checkpoint reset orders/billing 3 --to sequence:1.5":   {`invalid --to: "sequence:1.5" is not`},
		"checkpoint reset orders/billing --to sequence:1":       {"specify either partitions or --all"},
		"checkpoint reset orders/billing 3 --all --to offset:1": {"specify either partitions or --all"},
		"checkpoint delete orders/billing 33":                   {`there is no partition "33"`},
		"checkpoint import orders/billing /nowhere/file":        {"FILE cannot be read"},
		"checkpoint export orders/billing /nowhere/file":        {"FILE cannot be written"},
		"checkpoint import orders/billing":                      {"import takes GROUP FILE"},
	} {
		s.command(strings.Fields(args)...).require(t, exitUsage, words...)
	}
}

// With --force, a working fleet replays the events after the new checkpoints, each once.
func TestCheckpointReset_ForceReplaysRunningFleet(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 3)
	r := f.run("--owner-id", "a", "--", "sh", "-c", beater)
	fences := f.awaitBeats(nil)
	require.Eventually(t, func() bool {
		for _, id := range f.ids {
			if len(f.read(id)) < 20 {
				return false
			}
		}
		return true
	}, time.Minute, 20*time.Millisecond)
	f.operate("checkpoint reset orders/billing 0 1 --to sequence:5").require(t, exitFailure, "owned")
	done := f.operate("checkpoint reset orders/billing 0 1 --to sequence:5 --force")
	done.require(t, exitOK)
	require.Eventually(t, func() bool {
		for _, id := range f.ids[:2] {
			beats := f.read(id)
			if beats[len(beats)-1].fence == fences[id] {
				return false
			}
		}
		return true
	}, time.Minute, 20*time.Millisecond)
	r.signal(syscall.SIGTERM)
	require.NoError(t, r.ended())
	f.requireOneAtATime()
	for _, id := range f.ids {
		replays := 0
		for i, b := range f.read(id)[1:] {
			if before := f.read(id)[i]; b.n != before.n+1 {
				replays++
				require.Equal(t, int64(6), b.n, "partition %s continues after the new checkpoint", id)
			}
		}
		require.Equal(t, map[string]int{"0": 1, "1": 1, "2": 0}[id], replays, "partition %s", id)
	}
}

// A partition receives no events, so its worker writes no checkpoints. The owner still notices that a command took the
// partition, long before its next lease audit, and logs why it stops the worker.
func TestCheckpointReset_ReplaysIdlePartition(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 1)
	r := f.run("--owner-id", "a", "--ttl", longTTL.String(), "--", "sh", "-c", `
		n=${TENURE_WORKER_SEQUENCE_NUMBER:-0}
		echo "$TENURE_WORKER_FENCE $n" >>"$BEATS/$TENURE_WORKER_PARTITION"
		[ "$n" -gt 0 ] || echo '{"sequence_number":9}' >&3
		exec sleep 600`)
	fences := f.awaitBeats(nil)
	for _, test := range []struct {
		command string
		from    int64
		why     string
	}{
		{"checkpoint reset orders/billing 0 --to sequence:4 --force", 4, "set its checkpoint to sequence:4"},
		{"partition release orders/billing 0 --force", 4, "an operator has released it by force"},
		{"checkpoint delete orders/billing 0 --force", 0, "an operator has reset it: its checkpoint was deleted"},
	} {
		f.operate(test.command).require(t, exitOK)
		var latest beat
		require.Eventually(t, func() bool {
			beats := f.read("0")
			latest = beats[len(beats)-1]
			return latest.fence != fences["0"]
		}, 30*time.Second, 20*time.Millisecond, test.command)
		require.Equal(t, test.from, latest.n)
		require.Contains(t, r.stderr.String(), test.why)
		fences["0"] = latest.fence
	}
	r.signal(syscall.SIGTERM)
	require.NoError(t, r.ended())
}

func TestCheckpointReset_SaysThatLedgerDeduplicates(t *testing.T) {
	t.Parallel()
	s := see(t)

	s.put(ordersCheckpoints+"0", `{"sequence_number":41,"ledger":"record=shop applied=0,41,0"}`)
	reset := func(flags ...string) string {
		r := s.command(append([]string{"checkpoint", "reset", "shop/orders", "0"}, flags...)...)
		r.require(t, exitOK)

		return r.stderr
	}

	// The ledger decides, so a second reset to the same position has no more effect than the first.
	require.Contains(t, reset("--to", "sequence:7", "--dry-run"), "--reapply")
	require.Contains(t, reset("--to", "sequence:7"), "--reapply")
	require.Contains(t, reset("--to", "sequence:7"), "--reapply")

	// These do what they say.
	require.NotContains(t, reset("--to", "sequence:41"), "--reapply")
	require.NotContains(t, reset("--to", "sequence:7", "--reapply"), "--reapply")
}
