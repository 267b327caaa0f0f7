package lease_test

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/child"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/lease"
)

// A successor is a process with the same Holder as its predecessor.
const (
	holderName = "printer-1"

	// holderTTL is so long that a lock which is acquired within half of it shows a revocation, not an expiry.
	holderTTL = time.Minute
)

// A restarted process need not wait for its predecessor's lease to expire. That takes both the same name and proof
// that the predecessor is dead.
func TestLock_OnlySuccessorRevokesKilledHolder(t *testing.T) {
	t.Parallel()
	skipUnlessLinux(t)

	client, holder := startHolderProcess(t)

	// While the holder lives, its name proves nothing.
	require.ErrorIs(t, tryLock(harness.Context(t), client, lockKey, holderName), lease.ErrLocked)

	// When it is dead, processes with other names still wait for its lease.
	holder.Kill()
	for _, name := range []string{"", "another"} {
		options := &lease.LockOptions{Holder: name, MaxWait: time.Second}
		require.ErrorIs(t, lease.WithLock(harness.Context(t), client, lockKey, doNothing, options), lease.ErrLocked)
	}

	requireHolder(t, client, holderName)

	// Its successor gets the lock without waiting.
	require.NoError(t, tryLock(harness.Context(t), client, lockKey, holderName))
}

// The successor revokes its predecessor's lease even if the lock then goes to a caller that has waited longer.
func TestLock_SuccessorQueuesBehindOthers(t *testing.T) {
	t.Parallel()
	skipUnlessLinux(t)

	client, holder := startHolderProcess(t)
	waiter := startCaller(t.Context(), client, nil)
	awaitQueueLength(t, client, 2)

	// The holder crashes, and is restarted.
	killed := time.Now()
	holder.Kill()
	successor := startCaller(t.Context(), client, &lease.LockOptions{Holder: holderName})

	// The waiter is first, and neither of them waits for the lease to expire.
	for _, next := range []*caller{waiter, successor} {
		next.awaitLock(t)
		require.Less(t, time.Since(killed), holderTTL/2)
		next.release(t)
	}
}

// A holder shows that it is alive by locking a file. Another file with the same name is not locked, but does not prove
// that the holder is dead.
func TestLock_ReplacedFileDoesNotAllowTwoHolders(t *testing.T) {
	t.Parallel()
	skipUnlessLinux(t)

	client, _ := startHolderProcess(t)

	// The holder's record names its file.
	var record struct{ Lock string }
	require.NoError(t, json.Unmarshal(holderRecord(t, client).Value, &record))
	file := "/dev/shm/tenure-" + record.Lock

	// The file is replaced while the holder lives.
	require.NoError(t, os.Remove(file))
	require.NoError(t, os.WriteFile(file, nil, 0o600))
	t.Cleanup(func() { _ = os.Remove(file) })

	require.ErrorIs(t, tryLock(harness.Context(t), client, lockKey, holderName), lease.ErrLocked)
}

// A call that could not release the lock counts as dead, so the same process need not wait for that lease to expire.
func TestLock_IsReacquiredAfterFailedRelease(t *testing.T) {
	t.Parallel()
	skipUnlessLinux(t)

	cluster := etcdtest.Start(t)
	proxy := faultproxy.New(t, cluster.Node(0).Address())
	options := &lease.LockOptions{Holder: holderName, LeaseTTL: holderTTL}

	ctx, cancel := context.WithCancel(t.Context())
	first := startCaller(ctx, etcdtest.NewClient(t, []string{proxy.Addr()}), options)
	first.awaitLock(t)

	// The call is canceled while it is cut off from etcd. Its revocation is lost.
	proxy.Silence()
	cancel()
	require.ErrorIs(t, first.awaitReturn(t), context.Canceled)
	proxy.Heal(faultproxy.DropHeld)

	// The next call with the same name revokes that lease.
	began := time.Now()
	second := startCaller(t.Context(), cluster.Client(t), options)
	second.awaitLock(t)
	require.Less(t, time.Since(began), holderTTL/2)
	second.release(t)
}

const (
	childEndpointEnv = "TENURE_TEST_LOCK_ENDPOINT"
	childReadyLine   = "the lock is held"
)

// This is not a test, but the process that startHolderProcess starts.
func TestLock_ChildHoldsUntilKilled(t *testing.T) {
	endpoint := os.Getenv(childEndpointEnv)
	if endpoint == "" {
		t.Skip("runs in a process of its own")
	}

	client := etcdtest.NewClient(t, []string{endpoint})
	require.NoError(t, lease.WithLock(t.Context(), client, lockKey, func(ctx context.Context, _ *lease.Lock) error {
		fmt.Println(childReadyLine)
		<-ctx.Done()
		return ctx.Err()
	}, &lease.LockOptions{Holder: holderName, LeaseTTL: holderTTL}))
}

// startHolderProcess starts an etcd, and a process that holds the lock there until it is killed.
func startHolderProcess(t *testing.T) (*clientv3.Client, *child.Process) {
	t.Helper()

	cluster := etcdtest.Start(t)
	cmd := testkit.Command(os.Args[0], "-test.run=^TestLock_ChildHoldsUntilKilled$")
	cmd.Env = append(os.Environ(), childEndpointEnv+"="+cluster.Endpoints()[0])
	output, err := cmd.StdoutPipe()
	require.NoError(t, err)

	ready := make(chan struct{}, 1)
	process, err := child.Start("holder", cmd, child.Stream{From: bufio.NewReader(output), Line: func(line []byte) {
		if string(line) == childReadyLine {
			ready <- struct{}{}
		}
	}})
	require.NoError(t, err)
	t.Cleanup(process.Kill)
	await(t, ready)

	client := cluster.Client(t)
	requireHolder(t, client, holderName)

	return client, process
}

func skipUnlessLinux(t *testing.T) {
	t.Helper()

	if runtime.GOOS != "linux" {
		t.Skip("only Linux shows which processes are dead")
	}
}
