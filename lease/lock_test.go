package lease_test

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/child"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/lease"
)

const lockKey = "/labels/printer"

var errTest = errors.New("out of paper")

// holding is a call of WithLock whose function blocks until the test releases it.
type holding struct {
	held     chan *lease.Lock // receives once this call holds the lock
	ended    <-chan struct{}  // closed when the function's context has ended; valid after held
	release  chan error       // what the function returns
	returned chan error       // what WithLock returns
}

func holdLock(ctx context.Context, client *clientv3.Client, options *lease.LockOptions) *holding {
	h := &holding{held: make(chan *lease.Lock, 1), release: make(chan error, 1), returned: make(chan error, 1)}
	go func() {
		h.returned <- lease.WithLock(ctx, client, lockKey, func(ctx context.Context, held *lease.Lock) error {
			h.ended = ctx.Done()
			h.held <- held
			select {
			case err := <-h.release:
				return err
			case <-ctx.Done():
				return context.Cause(ctx)
			}
		}, lease.OnGoClock(options))
	}()
	return h
}

func nothing(context.Context, *lease.Lock) error { return nil }

func tryLock(ctx context.Context, client *clientv3.Client, key, holder string) error {
	return lease.WithLock(ctx, client, key, nothing, lease.OnGoClock(&lease.LockOptions{Holder: holder, MaxWait: -1}))
}

// recordOf returns the oldest key below the lock's.
func recordOf(t *testing.T, client *clientv3.Client) *mvccpb.KeyValue {
	t.Helper()
	found, err := client.Get(soon(t), lockKey+"/", clientv3.WithFirstCreate()...)
	require.NoError(t, err)
	return found.Kvs[0]
}

func await[T any](t *testing.T, from <-chan T) T {
	t.Helper()
	select {
	case value := <-from:
		return value
	case <-soon(t).Done():
		t.Fatal("nothing happened")
		panic("unreachable")
	}
}

func requireHolder(t *testing.T, client *clientv3.Client, want string) {
	t.Helper()
	name, err := lease.Holder(soon(t), client, lockKey)
	require.NoError(t, err)
	require.Equal(t, want, name)
}

// awaitWaiters waits until the given number of processes hold the lock or wait for it.
func awaitWaiters(t *testing.T, client *clientv3.Client, n int) {
	t.Helper()
	for ctx := soon(t); ; {
		found, err := client.Get(ctx, lockKey+"/", clientv3.WithPrefix(), clientv3.WithCountOnly())
		require.NoError(t, err)
		if int(found.Count) == n {
			return
		}
	}
}

func TestLock_IsAcquiredInTurn(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t)
	client := cluster.Client(t)
	first := holdLock(t.Context(), client, &lease.LockOptions{Holder: "first"})
	last := await(t, first.held).FencingToken()
	requireHolder(t, client, "first")
	const n = 20
	waiting := make([]*holding, n)
	var requests atomic.Int64
	for i := range waiting {
		waiting[i] = holdLock(t.Context(), cluster.Client(t, countTransactions(&requests)),
			&lease.LockOptions{Holder: fmt.Sprint("process ", i), LeaseTTL: time.Minute})
		awaitWaiters(t, client, i+2)
	}
	requests.Store(0)
	previous := first
	for i, next := range waiting {
		select {
		case <-next.held:
			t.Fatal("two processes have the key")
		default:
		}
		previous.release <- nil
		held := await(t, next.held)
		require.NoError(t, await(t, previous.returned))
		require.Greater(t, held.FencingToken(), last)
		requireHolder(t, client, fmt.Sprint("process ", i))
		previous, last = next, held.FencingToken()
	}
	require.LessOrEqual(t, requests.Load(), int64(2*n), "only the next process asks etcd when the key is released")
	previous.release <- nil
	require.NoError(t, await(t, previous.returned))
	requireHolder(t, client, "")
}

func countTransactions(n *atomic.Int64) func(*clientv3.Config) {
	return func(cfg *clientv3.Config) {
		cfg.DialOptions = append(cfg.DialOptions, grpc.WithChainUnaryInterceptor(func(
			ctx context.Context, method string, request, answer any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
			options ...grpc.CallOption,
		) error {
			if strings.HasSuffix(method, "/Txn") {
				n.Add(1)
			}
			return invoke(ctx, method, request, answer, conn, options...)
		}))
	}
}

// TestLock_IsReleasedOnEveryExit exits the function in every possible way, and then acquires the lock immediately.
//
//nolint:tparallel // The subtests use the same key.
func TestLock_IsReleasedOnEveryExit(t *testing.T) {
	t.Parallel()
	client := etcdtest.Start(t).Client(t)
	take := func(t *testing.T) {
		t.Helper()
		require.NoError(t, tryLock(soon(t), client, lockKey, ""))
	}
	t.Run("error", func(t *testing.T) {
		h := holdLock(t.Context(), client, nil)
		await(t, h.held)
		h.release <- errTest
		require.Equal(t, errTest, await(t, h.returned))
		take(t)
	})
	t.Run("signal", func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		h := holdLock(ctx, client, nil)
		await(t, h.held)
		stop()
		require.Equal(t, context.Canceled, await(t, h.returned))
		take(t)
	})
	t.Run("signal while waiting", func(t *testing.T) {
		first := holdLock(t.Context(), client, nil)
		await(t, first.held)
		ctx, stop := context.WithCancel(t.Context())
		second := holdLock(ctx, client, nil)
		awaitWaiters(t, client, 2)
		stop()
		require.ErrorIs(t, await(t, second.returned), context.Canceled)
		first.release <- nil
		require.NoError(t, await(t, first.returned))
		take(t)
	})
	t.Run("panic", func(t *testing.T) {
		require.PanicsWithValue(t, "boo", func() {
			_ = lease.WithLock(t.Context(), client, lockKey, func(context.Context, *lease.Lock) error { panic("boo") }, nil)
		})
		take(t)
	})
	t.Run("lease lost", func(t *testing.T) {
		h := holdLock(t.Context(), client, &lease.LockOptions{LeaseTTL: 10 * time.Second})
		await(t, h.held)
		found, err := client.Get(soon(t), lockKey+"/", clientv3.WithPrefix())
		require.NoError(t, err)
		_, err = client.Revoke(soon(t), clientv3.LeaseID(found.Kvs[0].Lease))
		require.NoError(t, err)
		require.ErrorIs(t, await(t, h.returned), lease.ErrLockLost)
		take(t)
	})
	t.Run("key deleted", func(t *testing.T) {
		h := holdLock(t.Context(), client, &lease.LockOptions{LeaseTTL: 10 * time.Second})
		await(t, h.held)
		_, err := client.Delete(soon(t), lockKey+"/", clientv3.WithPrefix())
		require.NoError(t, err)
		require.ErrorIs(t, await(t, h.returned), lease.ErrLockLost)
		take(t)
	})
}

// The lease of the killed process has a minute left. Only its successor, which has its name, may revoke it, and only
// once it is dead.
func TestLock_OnlySuccessorRevokesKilledHolder(t *testing.T) {
	t.Parallel()
	if runtime.GOOS != "linux" {
		t.Skip("only Linux shows which processes are dead")
	}
	client, kill := startHolder(t)
	require.ErrorIs(t, tryLock(soon(t), client, lockKey, "killed"), lease.ErrLocked, "a name proves nothing")
	kill()
	for _, holder := range []string{"", "another"} {
		err := lease.WithLock(soon(t), client, lockKey, nothing, &lease.LockOptions{Holder: holder, MaxWait: time.Second})
		require.ErrorIs(t, err, lease.ErrLocked)
	}
	requireHolder(t, client, "killed")
	require.NoError(t, tryLock(soon(t), client, lockKey, "killed"))
}

// The successor revokes its predecessor even if the lock then goes to a caller that has waited longer.
func TestLock_SuccessorQueuesBehindOthers(t *testing.T) {
	t.Parallel()
	if runtime.GOOS != "linux" {
		t.Skip("only Linux shows which processes are dead")
	}
	client, kill := startHolder(t)
	other := holdLock(t.Context(), client, nil)
	awaitWaiters(t, client, 2)
	start := time.Now()
	kill()
	restarted := holdLock(t.Context(), client, &lease.LockOptions{Holder: "killed"})
	for _, h := range []*holding{other, restarted} {
		await(t, h.held)
		require.Less(t, time.Since(start), holderTTL/2)
		h.release <- nil
		require.NoError(t, await(t, h.returned))
	}
}

// The live holder's file is gone, and an unlocked one has its name.
func TestLock_ReplacedFileDoesNotAllowTwoHolders(t *testing.T) {
	t.Parallel()
	if runtime.GOOS != "linux" {
		t.Skip("only Linux shows which processes are dead")
	}
	client, _ := startHolder(t)
	var value struct{ Lock string }
	require.NoError(t, json.Unmarshal(recordOf(t, client).Value, &value))
	file := "/dev/shm/tenure-" + value.Lock
	require.NoError(t, os.Remove(file))
	require.NoError(t, os.WriteFile(file, nil, 0o600))
	t.Cleanup(func() { _ = os.Remove(file) })
	require.ErrorIs(t, tryLock(soon(t), client, lockKey, "killed"), lease.ErrLocked)
}

// startHolder starts a process that holds the lock until it is killed.
func startHolder(t *testing.T) (client *clientv3.Client, kill func()) {
	t.Helper()
	endpoint := etcdtest.Start(t).Endpoints()[0]
	cmd := testkit.Command(os.Args[0], "-test.run=^TestLock_ChildHoldsUntilKilled$")
	cmd.Env = append(os.Environ(), holderEnv+"="+endpoint)
	output, err := cmd.StdoutPipe()
	require.NoError(t, err)
	held := make(chan struct{}, 1)
	process, err := child.Start("holder", cmd, child.Stream{From: bufio.NewReader(output), Line: func(line []byte) {
		if string(line) == heldLine {
			held <- struct{}{}
		}
	}})
	require.NoError(t, err)
	t.Cleanup(process.Kill)
	await(t, held)
	client = etcdtest.NewClient(t, []string{endpoint})
	requireHolder(t, client, "killed")
	return client, process.Kill
}

// TestLock_IsReacquiredAfterFailedRelease stops a holder that is cut off from etcd. The same program reacquires the
// lock before the old lease has expired.
func TestLock_IsReacquiredAfterFailedRelease(t *testing.T) {
	t.Parallel()
	if runtime.GOOS != "linux" {
		t.Skip("only Linux shows which processes are dead")
	}
	cluster := etcdtest.Start(t)
	p := faultproxy.New(t, cluster.Node(0).Address())
	ctx, stop := context.WithCancel(t.Context())
	options := &lease.LockOptions{Holder: "printer-1", LeaseTTL: holderTTL}
	first := holdLock(ctx, etcdtest.NewClient(t, []string{p.Addr()}), options)
	await(t, first.held)
	p.Silence()
	stop()
	require.ErrorIs(t, await(t, first.returned), context.Canceled)
	p.Heal(faultproxy.DropHeld)
	start := time.Now()
	next := holdLock(t.Context(), cluster.Client(t), options)
	await(t, next.held)
	require.Less(t, time.Since(start), holderTTL/2)
	next.release <- nil
	require.NoError(t, await(t, next.returned))
}

const (
	holderEnv = "TENURE_TEST_LOCK_ENDPOINT"
	heldLine  = "the key is held"
	holderTTL = time.Minute
)

// TestLock_ChildHoldsUntilKilled is the process of the test above.
func TestLock_ChildHoldsUntilKilled(t *testing.T) {
	endpoint := os.Getenv(holderEnv)
	if endpoint == "" {
		t.Skip("runs in a process of its own")
	}
	client := etcdtest.NewClient(t, []string{endpoint})
	require.NoError(t, lease.WithLock(t.Context(), client, lockKey, func(ctx context.Context, _ *lease.Lock) error {
		fmt.Println(heldLine)
		<-ctx.Done()
		return ctx.Err()
	}, &lease.LockOptions{Holder: "killed", LeaseTTL: holderTTL}))
}

// TestLock_CancelsHolderBeforeNextAcquires cuts the holder off from etcd. The next process may acquire the lock
// only after the holder's context is canceled.
func TestLock_CancelsHolderBeforeNextAcquires(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t, etcdtest.Defaults)
	p := faultproxy.New(t, cluster.Node(0).Address())
	first := holdLock(t.Context(), etcdtest.NewClient(t, []string{p.Addr()}),
		&lease.LockOptions{LeaseTTL: 3 * time.Second})
	fence := await(t, first.held).Fence()
	client := cluster.Client(t)
	second := holdLock(t.Context(), client, nil)
	awaitWaiters(t, client, 2)
	written, err := client.Txn(soon(t)).If(fence).Commit()
	require.NoError(t, err)
	require.True(t, written.Succeeded)

	p.Silence()
	await(t, second.held)
	select {
	case <-first.ended:
	default:
		t.Fatal("two processes have the key")
	}
	late, err := client.Txn(soon(t)).If(fence).Commit()
	require.NoError(t, err)
	require.False(t, late.Succeeded)
	p.Heal(faultproxy.DropHeld)
	require.ErrorIs(t, await(t, first.returned), lease.ErrLockLost)
	second.release <- nil
	require.NoError(t, await(t, second.returned))
}

func TestLock_OneNonWaitingCallerWins(t *testing.T) {
	t.Parallel()
	client := etcdtest.Start(t).Client(t)
	const n = 10
	release, others := make(chan struct{}), make(chan struct{}, n)
	var processes errgroup.Group
	for range n {
		processes.Go(func() error {
			called := false
			err := lease.WithLock(soon(t), client, lockKey, func(context.Context, *lease.Lock) error {
				called = true
				<-release
				return errTest
			}, &lease.LockOptions{MaxWait: -1})
			others <- struct{}{}
			if called != errors.Is(err, errTest) || called == errors.Is(err, lease.ErrLocked) {
				return fmt.Errorf("called is %v, and the error %w", called, err)
			}
			return nil
		})
	}
	for range n - 1 { // One holds the lock.
		await(t, others)
	}
	close(release)
	require.NoError(t, processes.Wait())
}

// TestLock_InteroperatesWithConcurrencyPackage shares a lock with a program that uses etcd's concurrency package.
func TestLock_InteroperatesWithConcurrencyPackage(t *testing.T) {
	t.Parallel()
	client := etcdtest.Start(t).Client(t)
	session, err := concurrency.NewSession(client)
	require.NoError(t, err)
	election := concurrency.NewElection(session, lockKey)
	require.NoError(t, election.Campaign(soon(t), "another program"))
	requireHolder(t, client, "another program")
	h := holdLock(t.Context(), client, nil)
	awaitWaiters(t, client, 2)
	require.NoError(t, election.Resign(soon(t)))
	await(t, h.held)
	mutex := concurrency.NewMutex(session, lockKey)
	require.ErrorIs(t, mutex.TryLock(soon(t)), concurrency.ErrLocked)
	h.release <- nil
	require.NoError(t, await(t, h.returned))
	require.NoError(t, mutex.TryLock(soon(t)))
	requireHolder(t, client, fmt.Sprintf("lease %x", int64(session.Lease())))
	require.ErrorIs(t, tryLock(soon(t), client, lockKey, ""), lease.ErrLocked)
	require.NoError(t, session.Close())
}

func TestLock_ReportsMissingPermission(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t)
	read, write := clientv3.PermissionType(clientv3.PermRead), clientv3.PermissionType(clientv3.PermReadWrite)
	etcdtest.EnableAuth(t, cluster.Client(t), "secret",
		etcdtest.Grant{User: "screen", Prefix: "/labels/", Permission: read},
		etcdtest.Grant{User: "labels", Prefix: "/labels/", Permission: write}, etcdtest.Grant{User: "other"})
	for user, permitted := range map[string]bool{"screen": false, "labels": true, "other": false} {
		client := cluster.Client(t, func(cfg *clientv3.Config) { cfg.Username, cfg.Password = user, "secret" })
		err := lease.WithLock(soon(t), client, lockKey, nothing, nil)
		if permitted {
			require.NoError(t, err)
			continue
		}
		require.ErrorIs(t, err, tenure.ErrPermissionDenied)
		require.ErrorContains(t, err, `"readwrite"`)
		require.ErrorContains(t, err, lockKey+"/")
		require.ErrorIs(t, lease.Lead(soon(t), client, lockKey, nothing, nil), tenure.ErrPermissionDenied)
	}
}

// simulate runs a test with a simulated etcd, in virtual time. It keeps a CPU busy, so it does not run in parallel with
// the real-time tests.
func simulate(t *testing.T, test func(ctx context.Context, t *testing.T, etcd *etcdsim.Etcd)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		test(t.Context(), t, etcdsim.New(t, rand.Uint64()))
	})
}

// TestLock_IsReleasedAtDeadline ends two calls with a deadline. Processes on other machines cannot see that they have
// returned.
func TestLock_IsReleasedAtDeadline(t *testing.T) {
	simulate(t, func(ctx context.Context, t *testing.T, etcd *etcdsim.Etcd) {
		client, _ := etcd.Client()
		bounded, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		first := holdLock(bounded, client, nil)
		await(t, first.held)
		second := holdLock(bounded, client, nil)
		awaitWaiters(t, client, 2)
		require.ErrorIs(t, await(t, first.returned), context.DeadlineExceeded)
		require.ErrorIs(t, await(t, second.returned), context.DeadlineExceeded)
		requireHolder(t, client, "")
	})
}

// TestLock_DetectsReleaseWithoutWatchEvent drops the watch event for the lock's release, as some versions of etcd do.
func TestLock_DetectsReleaseWithoutWatchEvent(t *testing.T) {
	simulate(t, func(ctx context.Context, t *testing.T, etcd *etcdsim.Etcd) {
		client, _ := etcd.Client()
		first := holdLock(ctx, client, nil)
		await(t, first.held)
		unlucky, link := etcd.Client()
		second := holdLock(ctx, unlucky, nil)
		awaitWaiters(t, client, 2)
		<-time.After(time.Second) // The second process watches the record of the first one.
		link.SilenceWatches()
		first.release <- nil
		require.NoError(t, await(t, first.returned))
		await(t, second.held)
		second.release <- nil
		require.NoError(t, await(t, second.returned))
	})
}

func TestLock_IgnoresForeignKeys(t *testing.T) {
	simulate(t, func(ctx context.Context, t *testing.T, etcd *etcdsim.Etcd) {
		client, _ := etcd.Client()
		granted, err := client.Grant(ctx, 3600)
		require.NoError(t, err)
		id := fmt.Sprintf("%x", int64(granted.ID))
		for key, on := range map[string]clientv3.LeaseID{
			"":                  clientv3.NoLease,
			"0":                 clientv3.NoLease,
			"database-url":      clientv3.NoLease,
			"flags/new-page":    clientv3.NoLease,
			"694d81417acd4700":  clientv3.NoLease, // a record that "etcdctl make-mirror" has copied
			"694d81417acd4701":  granted.ID,
			"address":           granted.ID,
			"0" + id:            granted.ID,
			"black/" + id:       granted.ID, // the holder of another lock
			id + "/annotations": granted.ID,
		} {
			_, err := client.Put(ctx, lockKey+"/"+key, `{"holder":"elsewhere"}`, clientv3.WithLease(on))
			require.NoError(t, err)
		}
		before, err := client.Get(ctx, lockKey+"/", clientv3.WithPrefix())
		require.NoError(t, err)

		requireHolder(t, client, "")
		require.NoError(t, tryLock(ctx, client, lockKey, "elsewhere"))
		require.NoError(t, lease.Lead(soon(t), client, lockKey, func(ctx context.Context, _ *lease.Lock) error {
			requireHolder(t, client, "here")
			require.ErrorIs(t, tryLock(ctx, client, lockKey, ""), lease.ErrLocked)
			return tryLock(ctx, client, path.Dir(lockKey), "")
		}, lease.OnGoClock(&lease.LockOptions{Holder: "here"})))
		after, err := client.Get(ctx, lockKey+"/", clientv3.WithPrefix())
		require.NoError(t, err)
		require.Equal(t, fmt.Sprint(before.Kvs), fmt.Sprint(after.Kvs))
	})
}

func TestLock_MaxWaitLimitsOnlyWaiting(t *testing.T) {
	simulate(t, func(ctx context.Context, t *testing.T, etcd *etcdsim.Etcd) {
		client, link := etcd.Client()
		link.Delay(50 * time.Millisecond)
		first := holdLock(ctx, client, &lease.LockOptions{Holder: "first", MaxWait: time.Millisecond})
		await(t, first.held)
		for _, limit := range []time.Duration{-1, time.Second, time.Minute} {
			began := time.Now()
			err := lease.WithLock(ctx, client, lockKey, nothing, lease.OnGoClock(&lease.LockOptions{MaxWait: limit}))
			require.ErrorIs(t, err, lease.ErrLocked)
			require.EqualError(t, err, `lease: /labels/printer not acquired: lock is held by "first"`)
			require.WithinRange(t, time.Now(), began.Add(limit), began.Add(limit+time.Second))
			awaitWaiters(t, client, 1)
		}
		first.release <- nil
		require.NoError(t, await(t, first.returned))
	})
}

// An outage is no reason to believe that another process does the work.
func TestLock_MaxWaitInOutageIsNotErrLocked(t *testing.T) {
	simulate(t, func(ctx context.Context, t *testing.T, etcd *etcdsim.Etcd) {
		client, link := etcd.Client()
		link.Refuse()
		for limit, want := range map[time.Duration]time.Duration{-1: 5 * time.Second, time.Minute: time.Minute} {
			began := time.Now()
			err := lease.WithLock(ctx, client, lockKey, nothing,
				lease.OnGoClock(&lease.LockOptions{MaxWait: limit, Logger: zap.NewNop()}))
			require.ErrorIs(t, err, tenure.ErrUnreachable)
			require.NotErrorIs(t, err, lease.ErrLocked)
			require.Equal(t, want, time.Since(began))
		}
	})
}

func TestLock_RejectsInvalidArguments(t *testing.T) {
	t.Parallel()
	err := lease.Lead(t.Context(), nil, "", nil, &lease.LockOptions{LeaseTTL: 10, MaxWait: time.Second})
	require.ErrorIs(t, err, tenure.ErrInvalidArgument)
	for _, field := range []string{"etcd", "key", "fn", "options.LeaseTTL", "options.MaxWait"} {
		require.ErrorContains(t, err, field+" is ")
	}
}

// The lease has a minute, so its renewals would be much too late.
func TestLock_HolderStopsSoonAfterLosingRecord(t *testing.T) {
	remove := func(kv *mvccpb.KeyValue) clientv3.Op { return clientv3.OpDelete(string(kv.Key)) }
	for name, lose := range map[string]func(*etcdsim.Etcd, *etcdsim.Link, *mvccpb.KeyValue) clientv3.Op{
		"deleted": func(_ *etcdsim.Etcd, _ *etcdsim.Link, kv *mvccpb.KeyValue) clientv3.Op { return remove(kv) },
		"overwritten": func(_ *etcdsim.Etcd, _ *etcdsim.Link, kv *mvccpb.KeyValue) clientv3.Op {
			return clientv3.OpPut(string(kv.Key), "without its lease")
		},
		"revoked": func(etcd *etcdsim.Etcd, _ *etcdsim.Link, kv *mvccpb.KeyValue) clientv3.Op {
			etcd.Revoke(kv.Lease)
			return clientv3.OpGet(lockKey)
		},
		"deleted after a compaction and a reconnect": func(
			etcd *etcdsim.Etcd, link *etcdsim.Link, kv *mvccpb.KeyValue,
		) clientv3.Op {
			etcd.Compact()
			link.Reset()
			return remove(kv)
		},
	} {
		for _, after := range []time.Duration{0, time.Hour} {
			t.Run(fmt.Sprint(name, " after ", after), func(t *testing.T) {
				simulate(t, func(ctx context.Context, t *testing.T, etcd *etcdsim.Etcd) {
					client, link := etcd.Client()
					operator, _ := etcd.Client()
					h := holdLock(ctx, client, &lease.LockOptions{LeaseTTL: time.Minute, Logger: zap.NewNop()})
					fence := await(t, h.held).Fence()
					<-time.After(after)
					for range 2 { // history to compact
						_, err := operator.Put(ctx, "other", "")
						require.NoError(t, err)
					}
					began := time.Now()
					_, err := operator.Do(ctx, lose(etcd, link, recordOf(t, operator)))
					require.NoError(t, err)
					await(t, h.ended)
					require.Less(t, time.Since(began), time.Second)
					fenced, err := operator.Txn(ctx).If(fence).Then(clientv3.OpPut("other", "")).Commit()
					require.NoError(t, err)
					require.False(t, fenced.Succeeded)
					require.ErrorIs(t, await(t, h.returned), lease.ErrLockLost)
				})
			})
		}
	}
}

// The caller's context is canceled, as by SIGTERM, and the function finishes its work.
func TestLock_IsWatchedUntilFunctionReturns(t *testing.T) {
	simulate(t, func(ctx context.Context, t *testing.T, etcd *etcdsim.Etcd) {
		client, _ := etcd.Client()
		for _, waits := range []bool{false, true} {
			stopping, stop := context.WithCancel(ctx)
			err := lease.WithLock(stopping, client, lockKey, func(holding context.Context, lock *lease.Lock) error {
				stop()
				require.ErrorIs(t, holding.Err(), context.Canceled)
				<-time.After(time.Minute)
				require.NoError(t, lock.Owned().Err())
				began := time.Now()
				_, err := client.Delete(ctx, lockKey+"/", clientv3.WithPrefix())
				if waits {
					await(t, lock.Owned().Done())
					require.Less(t, time.Since(began), time.Second)
					require.ErrorIs(t, context.Cause(lock.Owned()), lease.ErrLockLost)
				}
				return err
			}, lease.OnGoClock(&lease.LockOptions{Logger: zap.NewNop()}))
			require.ErrorIs(t, err, lease.ErrLockLost)
		}
	})
}

// An operator deletes the record, and a late copy of the holder's request creates it again. The watch is silent.
func TestLock_HolderDetectsRecreatedRecord(t *testing.T) {
	simulate(t, func(ctx context.Context, t *testing.T, etcd *etcdsim.Etcd) {
		client, link := etcd.Client()
		operator, _ := etcd.Client()
		h := holdLock(ctx, client, nil)
		await(t, h.held)
		<-time.After(time.Second)
		link.SilenceWatches()
		kv := recordOf(t, operator)
		_, err := operator.Delete(ctx, string(kv.Key))
		require.NoError(t, err)
		_, err = operator.Put(ctx, string(kv.Key), string(kv.Value), clientv3.WithLease(clientv3.LeaseID(kv.Lease)))
		require.NoError(t, err)
		require.ErrorIs(t, await(t, h.returned), lease.ErrLockLost)
	})
}

func TestLock_WaiterRequeuesIfRecordIsDeleted(t *testing.T) {
	simulate(t, func(ctx context.Context, t *testing.T, etcd *etcdsim.Etcd) {
		client, _ := etcd.Client()
		first := holdLock(ctx, client, nil)
		token := await(t, first.held).FencingToken()
		second := holdLock(ctx, client, nil)
		awaitWaiters(t, client, 2)
		_, err := client.Delete(ctx, lockKey+"/", clientv3.WithPrefix())
		require.NoError(t, err)
		require.ErrorIs(t, await(t, first.returned), lease.ErrLockLost)
		require.Greater(t, await(t, second.held).FencingToken(), token)
		awaitWaiters(t, client, 1)
		second.release <- nil
		require.NoError(t, await(t, second.returned))
	})
}

func TestLock_IsGivenUpWithinTTLDuringOutage(t *testing.T) {
	const ttl = 10 * time.Second
	for name, disconnect := range etcdsim.Outages() {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(_ context.Context, t *testing.T, etcd *etcdsim.Etcd) {
				client, link := etcd.Client()
				options := lease.OnGoClock(&lease.LockOptions{LeaseTTL: ttl, Logger: zap.NewNop()})

				// The function returns because its write has timed out.
				var returned time.Time
				err := lease.WithLock(context.Background(), client, lockKey, func(ctx context.Context, _ *lease.Lock) error {
					disconnect(t, link)
					defer func() { returned = time.Now() }()
					return putWithinSecond(ctx, client)
				}, options)

				// Checking the record takes a second, and revoking the lease a TTL.
				require.ErrorIs(t, err, context.DeadlineExceeded)
				require.LessOrEqual(t, time.Since(returned), time.Second+ttl)
			})
		})
	}
}

func TestLead_ReturnsSoonAfterCancellationDuringOutage(t *testing.T) {
	for name, disconnect := range etcdsim.Outages() {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(ctx context.Context, t *testing.T, etcd *etcdsim.Etcd) {
				client, link := etcd.Client()
				ctx, stop := context.WithCancel(ctx)
				defer stop()

				// The leader's write times out, and then the program stops.
				var stopped time.Time
				err := lease.Lead(ctx, client, lockKey, func(ctx context.Context, _ *lease.Lock) error {
					disconnect(t, link)
					require.Error(t, putWithinSecond(ctx, client))
					stop()
					stopped = time.Now()
					return nil
				}, lease.OnGoClock(&lease.LockOptions{Logger: zap.NewNop()}))

				// Checking the record takes a second, and revoking the lease two.
				require.NoError(t, err)
				require.LessOrEqual(t, time.Since(stopped), 3*time.Second)
			})
		})
	}
}

func putWithinSecond(ctx context.Context, client *clientv3.Client) error {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()

	_, err := client.Put(ctx, "label", "printed")
	return err
}
