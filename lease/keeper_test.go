package lease

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

func TestNewKeeper_ReportsAllInvalidOptions(t *testing.T) {
	_, err := NewKeeper(t.Context(), nil, &Options{TTL: 1500 * time.Millisecond})
	require.ErrorIs(t, err, tenure.ErrInvalidArgument)
	require.ErrorContains(t, err, `client is "nil"`)
	require.ErrorContains(t, err, `Options.TTL is "1.5s", want whole seconds, at least 1s`)
	client := etcdtest.NewClient(t, etcdtest.Shared())
	_, err = NewKeeper(t.Context(), client, &Options{TTL: -time.Second})
	require.ErrorContains(t, err, `Options.TTL is "-1s"`)

	filled, err := (*Options)(nil).withDefaults(client)
	require.NoError(t, err)
	require.Equal(t, defaultReadKey, filled.ReadKey)
}

func TestNewKeeper_RetriesGrantUntilDeadline(t *testing.T) {
	bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
		t.Helper()
		f.answer = func(string, *pb.ResponseHeader) error { return rpctypes.ErrNoSpace }
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err := newKeeper(ctx, f, Options{TTL: time.Second, Logger: zap.NewNop(), Clock: clock.now})
		require.ErrorIs(t, err, tenure.ErrNoSpace)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Greater(t, f.count("grant"), 20)
		require.Less(t, f.count("grant"), 100)
	})
}

func TestNewKeeper_FailsImmediatelyOnPermanentError(t *testing.T) {
	bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
		t.Helper()
		f.answer = func(string, *pb.ResponseHeader) error { return rpctypes.ErrAuthFailed }
		_, err := newKeeper(t.Context(), f, Options{TTL: time.Second, Logger: zap.NewNop(), Clock: clock.now})
		require.ErrorIs(t, err, tenure.ErrPermissionDenied)
		require.Equal(t, 1, f.count("grant"))
	})
}

func TestNewKeeper_GrantGetsNoResponse(t *testing.T) {
	bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
		t.Helper()
		f.silent = true
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := newKeeper(ctx, f, Options{TTL: time.Second, Logger: zap.NewNop(), Clock: clock.now})
		require.ErrorIs(t, err, tenure.ErrUnreachable)
		require.ErrorIs(t, err, context.DeadlineExceeded)
	})
}

// lose ends the keeper's term by silencing etcd, and then restores the network.
func lose(t *testing.T, f *fakeEtcd, k *Keeper) *Term {
	t.Helper()
	term := currentTerm(t, k)
	f.set(func() { f.silent = true })
	waitEnd(t, term)
	f.set(func() { f.silent = false })
	return term
}

func TestReclaim_PrecedesNewTermAndOldLeaseRevocation(t *testing.T) {
	bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
		t.Helper()
		k := fakeKeeper(t, f, clock.now)
		var got *Term
		var cause error
		fail, finish := make(chan struct{}), make(chan struct{})
		err := k.Attach(&fakeDependent{reclaim: func(_ context.Context, term *Term, why error) error {
			got, cause = term, why
			select {
			case <-fail:
				return errBoo
			case <-finish:
				return nil
			}
		}})
		require.NoError(t, err)
		old := lose(t, f, k)
		lost := old.ID()
		f.set(func() { f.leases[lost] = time.Now().Add(time.Hour) }) // as after a restart of etcd

		waiting := make(chan *Term)
		go func() {
			term, err := k.Term(context.Background())
			if err == nil {
				waiting <- term
			}
			close(waiting)
		}()
		settled := func() {
			pause(t.Context(), 20*time.Second) // the new term is renewed meanwhile
			synctest.Wait()
			require.Empty(t, waiting)
			require.True(t, f.alive(lost))
			require.NoError(t, got.Err())
		}
		settled()
		fail <- struct{}{}
		settled()
		close(finish)
		term := <-waiting
		require.Equal(t, got, term)
		require.NotEqual(t, lost, term.ID())
		require.ErrorIs(t, cause, tenure.ErrUnreachable)
		synctest.Wait()
		require.False(t, f.alive(lost))
		require.Equal(t, f.count("read"), f.count("read /dependent/"))
	})
}

func TestReclaim_EndsWithTermAndRestartsWithNext(t *testing.T) {
	bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
		t.Helper()
		k := fakeKeeper(t, f, clock.now)
		terms := make(chan *Term, 10)
		err := k.Attach(&fakeDependent{reclaim: func(ctx context.Context, term *Term, _ error) error {
			terms <- term
			if len(terms) > 1 {
				return nil
			}
			<-ctx.Done()
			require.Error(t, term.Err())
			return ctx.Err()
		}})
		require.NoError(t, err)
		first := lose(t, f, k)
		second := func() *Term {
			for len(terms) == 0 {
				pause(t.Context(), time.Millisecond)
			}
			f.set(func() { delete(f.leases, 2) })
			return currentTerm(t, k)
		}()
		require.Len(t, terms, 2)
		require.Equal(t, clientv3.LeaseID(2), (<-terms).ID())
		require.Equal(t, second, <-terms)
		require.NotEqual(t, first.ID(), second.ID())
		synctest.Wait()
		require.False(t, f.alive(first.ID()), "every lease before the current one is revoked or gone")
		f.set(func() { require.NotContains(t, f.revoked, clientv3.LeaseID(2), "this one was known to be gone") })
	})
}

func TestKeeper_AllowsOneDependent(t *testing.T) {
	bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
		t.Helper()
		k := fakeKeeper(t, f, clock.now)
		require.NoError(t, k.Attach(&fakeDependent{}))
		require.ErrorIs(t, k.Attach(&fakeDependent{}), ErrInUse)
	})
}

func TestReclaim_IsSkippedWithoutDependent(t *testing.T) {
	bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
		t.Helper()
		k := fakeKeeper(t, f, clock.now)
		old := lose(t, f, k)
		f.set(func() { f.leases[old.ID()] = time.Now().Add(time.Hour) })
		next := currentTerm(t, k)
		synctest.Wait()
		require.False(t, f.alive(old.ID()))
		require.True(t, f.alive(next.ID()))
	})
}

// TestClose_ContextCanceledMidway cancels the context of a Close that has begun.
func TestClose_ContextCanceledMidway(t *testing.T) {
	bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
		t.Helper()
		k := fakeKeeper(t, f, clock.now)
		term := currentTerm(t, k)
		ctx, signal := context.WithCancel(t.Context())
		require.NoError(t, k.Attach(&fakeDependent{close: func(context.Context) { signal() }}))
		require.NoError(t, k.Close(ctx))
		require.False(t, f.alive(term.ID()))
	})
}

// Close's context has already expired, as when Close is deferred after work that timed out.
func TestClose_WithExpiredContext(t *testing.T) {
	bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
		t.Helper()
		k := fakeKeeper(t, f, clock.now)
		term := currentTerm(t, k)
		f.set(func() { f.silent = true })
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		for _, want := range []time.Duration{time.Second, 2 * time.Second} { // The first call uses up the context.
			began := time.Now()
			require.ErrorIs(t, k.Close(ctx), context.DeadlineExceeded)
			require.Equal(t, want, time.Since(began))
		}
		f.set(func() { f.silent = false })
		require.NoError(t, k.Close(ctx))
		require.False(t, f.alive(term.ID()))
	})
}

func TestClose_StopsDependentThenEndsTermThenRevokes(t *testing.T) {
	bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
		t.Helper()
		k := fakeKeeper(t, f, clock.now)
		term := currentTerm(t, k)
		closed := 0
		err := k.Attach(&fakeDependent{close: func(context.Context) {
			closed++
			require.NoError(t, term.Err())
			require.ErrorIs(t, k.Attach(&fakeDependent{}), ErrKeeperClosed)
		}})
		require.NoError(t, err)
		f.set(func() {
			f.answer = func(request string, _ *pb.ResponseHeader) error {
				if request == "revoke" {
					require.ErrorIs(t, term.Err(), ErrKeeperClosed)
				}
				return nil
			}
		})
		var closing sync.WaitGroup
		for range 3 {
			closing.Go(func() { require.NoError(t, k.Close(context.Background())) })
		}
		closing.Wait()
		require.Equal(t, 1, closed)
		require.False(t, f.alive(term.ID()))
		require.Equal(t, 1, f.count("revoke"))
		_, err = k.Term(t.Context())
		require.ErrorIs(t, err, ErrKeeperClosed)
	})
}

func TestClose_ReportsFailureAndCanBeRetried(t *testing.T) {
	bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
		t.Helper()
		k := fakeKeeper(t, f, clock.now)
		term := currentTerm(t, k)
		f.set(func() { f.silent = true })
		start := time.Now()
		err := k.Close(context.Background())
		require.ErrorIs(t, err, tenure.ErrUnreachable)
		require.LessOrEqual(t, time.Since(start), 10*time.Second, "a lease's time, whatever the context")
		require.ErrorIs(t, term.Err(), ErrKeeperClosed)

		f.set(func() { f.silent = false })
		require.NoError(t, k.Close(context.Background()))
		require.False(t, f.alive(term.ID()))
	})
}

func TestClose_DuringGrantAndReclaim(t *testing.T) {
	bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
		t.Helper()
		k := fakeKeeper(t, f, clock.now)
		term := currentTerm(t, k)
		f.set(func() { f.silent, f.hang = true, "grant" })
		waitEnd(t, term)
		waiting := make(chan error, 1)
		go func() {
			_, err := k.Term(context.Background())
			waiting <- err
		}()
		synctest.Wait()
		f.set(func() { f.silent = false }) // too late for the grant under way, in time for revoking
		require.NoError(t, k.Close(context.Background()))
		require.ErrorIs(t, <-waiting, ErrKeeperClosed)
	})
	bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
		t.Helper()
		k := fakeKeeper(t, f, clock.now)
		taking := make(chan struct{})
		err := k.Attach(&fakeDependent{reclaim: func(ctx context.Context, _ *Term, _ error) error {
			close(taking)
			<-ctx.Done()
			return ctx.Err()
		}})
		require.NoError(t, err)
		lose(t, f, k)
		<-taking
		require.NoError(t, k.Close(context.Background()))
		for _, id := range []clientv3.LeaseID{1, 2} {
			require.False(t, f.alive(id))
		}
	})
}

// A cluster change remains the cause until the dependent has reclaimed, even if the first lease in the new cluster is
// lost before that.
func TestReclaim_CauseStaysClusterChangeUntilSuccess(t *testing.T) {
	t.Parallel()
	bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
		t.Helper()
		k := fakeKeeper(t, f, clock.now)
		causes := make(chan error, 10)
		err := k.Attach(&fakeDependent{reclaim: func(ctx context.Context, _ *Term, cause error) error {
			causes <- cause
			if len(causes) > 1 {
				return nil
			}
			f.set(func() { f.silent = true }) // etcd goes away again
			<-ctx.Done()
			f.set(func() { f.silent = false })
			return ctx.Err()
		}})
		require.NoError(t, err)
		term := currentTerm(t, k)
		f.set(func() { f.silent = true })
		waitEnd(t, term)
		f.set(func() { f.silent, f.header.Revision = false, 9 }) // restored
		pause(t.Context(), time.Minute)
		term = currentTerm(t, k)
		require.ErrorIs(t, <-causes, ErrClusterChanged)
		require.ErrorIs(t, <-causes, ErrClusterChanged)
		require.Empty(t, causes)

		f.set(func() { f.silent = true })
		waitEnd(t, term)
		f.set(func() { f.silent = false })
		currentTerm(t, k)
		require.NotErrorIs(t, <-causes, ErrClusterChanged, "that is over")
	})
}

func TestClose_DependentAndRevocationShareOneTTL(t *testing.T) {
	bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
		t.Helper()
		k := fakeKeeper(t, f, clock.now)
		currentTerm(t, k)

		// The dependent waits for etcd for as long as it may.
		require.NoError(t, k.Attach(&fakeDependent{close: func(ctx context.Context) {
			select {
			case <-ctx.Done():
			case <-time.After(time.Hour):
			}
		}}))
		f.set(func() { f.silent = true })

		began := time.Now()
		require.ErrorIs(t, k.Close(context.Background()), context.DeadlineExceeded)
		require.Equal(t, k.TTL(), time.Since(began))

		// The keeper's goroutines may outlive a Close that has run out of time.
		<-k.stopped
	})
}
