package e2e

import (
	"encoding/json"
	"os"
	"os/user"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
)

// operate runs an operator command.
func (f *fleet) operate(args string) result {
	f.t.Helper()
	return command(f.t, nil, append(strings.Fields(args), "--endpoints", f.endpoints)...)
}

// startOperator starts an operator command, whose progress the test can follow.
func (f *fleet) startOperator(args string) *runner {
	f.t.Helper()
	return f.start(strings.Fields(args)...)
}

// operate runs an operator command.
func (s *seen) operate(args string) result {
	s.t.Helper()
	return s.command(strings.Fields(args)...)
}

// billingKeys is the prefix of the keys of the group orders/billing.
const billingKeys = "/tenure/v1/local/orders/billing/"

// stored returns the value of a key, or "" if there is none.
func (s *seen) stored(key string) string {
	s.t.Helper()

	response, err := s.client.Get(s.t.Context(), key)
	require.NoError(s.t, err)
	if len(response.Kvs) == 0 {
		return ""
	}

	return string(response.Kvs[0].Value)
}

// owners returns the owner of each partition.
func (f *fleet) owners() map[string]string {
	f.t.Helper()
	r := f.operate("partition list orders/billing -o json")
	r.require(f.t, exitOK)
	var partitions []inspect.Partition
	require.NoError(f.t, json.Unmarshal([]byte(r.stdout), &partitions))
	owners := make(map[string]string)
	for _, p := range partitions {
		owners[p.ID] = p.OwnerID
	}
	return owners
}

func (f *fleet) shares() map[string]int {
	shares := make(map[string]int)
	for _, owner := range f.owners() {
		shares[owner]++
	}
	return shares
}

// Operators control a fleet of real processes. No event is repeated or lost.
func TestCommands_ControlRunningFleet(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 6)
	var runners []*runner
	for _, id := range []string{"a", "b", "c"} {
		runners = append(runners, f.run("--owner-id", id, "--", "sh", "-c", beater))
	}
	f.awaitBeats(nil)
	balanced := func() bool {
		shares := f.shares()
		return shares["a"] == 2 && shares["b"] == 2 && shares["c"] == 2
	}
	require.Eventually(t, balanced, time.Minute, 50*time.Millisecond)

	r := f.operate("member drain orders/billing a --reason maintenance")
	r.require(t, exitOK)
	require.Contains(t, r.stderr, "draining: waiting for 2 partitions\n")
	require.Contains(t, r.stdout, "member a is drained and gets no partitions\n")
	require.Zero(t, f.shares()["a"])
	r = f.operate("member list orders/billing")
	require.Contains(t, r.stdout, "  drained  maintenance")
	requireReason := func(reason string) {
		t.Helper()
		require.Eventually(t, func() bool {
			// On a busy machine the planner may lose its short lease. Its successor does not know the reason.
			replaced := slices.ContainsFunc(runners, func(r *runner) bool {
				return strings.Contains(r.stderr.String(), "no longer planner")
			})
			return replaced || strings.Contains(f.operate("partition list orders/billing -o json").stdout, reason)
		}, time.Minute, 50*time.Millisecond, reason)
	}
	requireReason("reassigned from a: " + userAtHost(t) + " asked for it: maintenance")
	f.operate("member uncordon orders/billing a").require(t, exitOK)
	require.Eventually(t, balanced, time.Minute, 50*time.Millisecond)
	requireReason(": the drain of a has ended")

	r = f.operate("partition pause orders/billing 0 1 --for 1h")
	r.require(t, exitOK)
	require.Contains(t, r.stdout, "partition 0 is paused\npartition 1 is paused\n")
	paused := len(f.read("0"))
	require.Empty(t, f.owners()["0"])
	elsewhere := len(f.read("2"))
	require.Eventually(t, func() bool { return len(f.read("2")) > elsewhere+10 }, time.Minute, 20*time.Millisecond)
	require.Len(t, f.read("0"), paused, "no member handles it")
	f.operate("partition resume orders/billing 0 1").require(t, exitOK)
	require.Eventually(t, func() bool { return len(f.read("0")) > paused }, time.Minute, 20*time.Millisecond)
	require.Eventually(t, balanced, time.Minute, 50*time.Millisecond)

	other := map[string]string{"a": "b", "b": "c", "c": "a"}
	to := other[f.owners()["2"]]
	r = f.operate("partition pin orders/billing 2 --to " + to)
	r.require(t, exitOK)
	require.Contains(t, r.stdout, "partition 2 is pinned to "+to)
	require.Equal(t, to, f.owners()["2"])
	f.operate("partition unpin orders/billing 2").require(t, exitOK)

	before := f.owners()["3"]
	r = f.operate("partition release orders/billing 3")
	r.require(t, exitOK)
	require.Contains(t, r.stdout, "partition 3: "+before+" -> ")
	require.NotEqual(t, before, f.owners()["3"])

	f.operate("member cordon orders/billing b --for 1h").require(t, exitOK)
	require.Contains(t, f.operate("member show orders/billing b").stdout, "cordoned")
	f.operate("member cordon orders/billing b --for 2s").require(t, exitOK)
	require.Eventually(t, func() bool {
		return !strings.Contains(f.operate("member show orders/billing b").stdout, "cordoned")
	}, time.Minute, 50*time.Millisecond, "it ends automatically")

	for _, runner := range runners {
		runner.signal(syscall.SIGTERM)
	}
	for _, runner := range runners {
		require.NoError(t, runner.ended())
	}
	f.requireOneAtATime()
	f.requireCountsOn()
}

// If they do not wait, commands do not claim that members have acted on a control.
func TestCommands_ZeroTimeoutDoesNotWait(t *testing.T) {
	t.Parallel()
	s := see(t)
	r := s.command("member", "drain", "orders/billing", "pod-2", "--timeout", "0")
	r.require(t, exitOK)
	require.Equal(t, "member pod-2 is draining\n", r.stdout)
	r = s.command("partition", "release", "orders/billing", "0", "--timeout", "0")
	r.require(t, exitOK)
	require.Contains(t, r.stdout, "pod-2 was asked to release it")

	// Nor do they claim to have removed a control that did not exist.
	r = s.command("partition", "unpin", "orders/billing", "0", "1")
	r.require(t, exitOK)
	require.Equal(t, "partition 0 was not pinned\npartition 1 is no longer pinned\n", r.stdout)
	require.Equal(t, "partition 1 was not paused\n", s.command("partition", "resume", "orders/billing", "1").stdout)
	require.Equal(t, "member pod-2 gets partitions again\nmember pod-10 was neither cordoned nor drained\n",
		s.command("member", "uncordon", "orders/billing", "pod-2", "pod-10").stdout)
}

// userAtHost returns the name under which commands record this user's changes.
func userAtHost(t *testing.T) string {
	t.Helper()

	host, err := os.Hostname()
	require.NoError(t, err)

	// A container can run with a user ID that has no name.
	current, err := user.Current()
	if err != nil {
		return "unknown@" + host
	}

	return current.Username + "@" + host
}
