package lease_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/lease"
)

const (
	lockKey = "/labels/printer"

	password  = "secret"
	readOnly  = clientv3.PermissionType(clientv3.PermRead)
	readWrite = clientv3.PermissionType(clientv3.PermReadWrite)
)

// errOutOfPaper is a failure of the function that runs under the lock.
var errOutOfPaper = errors.New("out of paper")

// simulate runs a test with a simulated etcd, in virtual time. It keeps a CPU busy, so it does not run in parallel with
// the real-time tests.
func simulate(t *testing.T, test func(t *testing.T, etcd *etcdsim.Etcd)) {
	t.Helper()

	synctest.Test(t, func(t *testing.T) { test(t, etcdsim.New(t, rand.Uint64())) })
}

// elapse advances virtual time by d.
func elapse(d time.Duration) { <-time.After(d) }

// await returns the next value from a channel.
func await[T any](t *testing.T, from <-chan T) (value T) {
	t.Helper()

	select {
	case value = <-from:
	case <-time.After(harness.Timeout):
		t.Fatalf("nothing happened within %v", harness.Timeout)
	}

	return value
}

// quietOptions are the default options, in virtual time and without warnings about the faults that a test injects.
func quietOptions() *lease.LockOptions {
	return lease.OnGoClock(&lease.LockOptions{Logger: zap.NewNop()})
}

func asUser(name string) func(*clientv3.Config) {
	return func(cfg *clientv3.Config) {
		cfg.Username = name
		cfg.Password = password
	}
}

// withDialOptions replaces a test client's gRPC options with the recommended ones.
func withDialOptions(cfg *clientv3.Config) { cfg.DialOptions = lease.DialOptions() }

// caller is a call of WithLock in the background. Its function blocks until the test finishes it, or its context is
// canceled.
type caller struct {
	acquired chan *lease.Lock // receives when the function is called
	canceled <-chan struct{}  // of the function's context; valid after awaitLock
	result   chan error       // what the function returns
	returned chan error       // what WithLock returns
}

func startCaller(ctx context.Context, client *clientv3.Client, options *lease.LockOptions) *caller {
	c := &caller{acquired: make(chan *lease.Lock, 1), result: make(chan error, 1), returned: make(chan error, 1)}
	go func() { c.returned <- lease.WithLock(ctx, client, lockKey, c.hold, lease.OnGoClock(options)) }()

	return c
}

func (c *caller) hold(ctx context.Context, lock *lease.Lock) error {
	c.canceled = ctx.Done()
	c.acquired <- lock

	select {
	case err := <-c.result:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// awaitLock waits until the caller holds the lock.
func (c *caller) awaitLock(t *testing.T) *lease.Lock {
	t.Helper()
	return await(t, c.acquired)
}

// awaitReturn returns the result of WithLock.
func (c *caller) awaitReturn(t *testing.T) error {
	t.Helper()
	return await(t, c.returned)
}

// fail makes the function return an error.
func (c *caller) fail(err error) { c.result <- err }

// release makes the function return nil, and requires that WithLock does too.
func (c *caller) release(t *testing.T) {
	t.Helper()

	c.result <- nil
	require.NoError(t, c.awaitReturn(t))
}

func doNothing(context.Context, *lease.Lock) error { return nil }

// tryLock acquires and releases a lock, without waiting for other holders.
func tryLock(ctx context.Context, client *clientv3.Client, key, holder string) error {
	return lease.WithLock(ctx, client, key, doNothing, lease.OnGoClock(&lease.LockOptions{Holder: holder, MaxWait: -1}))
}

// requireHolder requires that the lock has this holder, or none if want is empty.
func requireHolder(t *testing.T, client *clientv3.Client, want string) {
	t.Helper()

	name, err := lease.Holder(harness.Context(t), client, lockKey)
	require.NoError(t, err)
	require.Equal(t, want, name)
}

// awaitQueueLength waits until the lock has this many records, including the holder's.
func awaitQueueLength(t *testing.T, client *clientv3.Client, want int) {
	t.Helper()

	ctx := harness.Context(t)
	for {
		found, err := client.Get(ctx, lockKey+"/", clientv3.WithPrefix(), clientv3.WithCountOnly())
		require.NoError(t, err)

		if int(found.Count) == want {
			return
		}
	}
}

// holderRecord returns the lock's oldest record.
func holderRecord(t *testing.T, client *clientv3.Client) *mvccpb.KeyValue {
	t.Helper()

	found, err := client.Get(harness.Context(t), lockKey+"/", clientv3.WithFirstCreate()...)
	require.NoError(t, err)
	require.Len(t, found.Kvs, 1)

	return found.Kvs[0]
}

// deleteRecords deletes the records of the holder and all waiters, as an operator would.
func deleteRecords(t *testing.T, client *clientv3.Client) {
	t.Helper()

	_, err := client.Delete(harness.Context(t), lockKey+"/", clientv3.WithPrefix())
	require.NoError(t, err)
}

// putWithin writes a key, as the function under a lock would, and gives up after timeout.
func putWithin(ctx context.Context, client *clientv3.Client, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	_, err := client.Put(ctx, "label", "printed")
	return err
}
