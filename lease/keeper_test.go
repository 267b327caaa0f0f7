package lease

import (
	"context"
	"errors"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"golang.org/x/sync/errgroup"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// One error lists all problems, so that the caller can fix them together.
func TestNewKeeper_ReportsAllInvalidOptions(t *testing.T) {
	_, err := NewKeeper(t.Context(), nil, &Options{TTL: 1500 * time.Millisecond})

	require.ErrorIs(t, err, tenure.ErrInvalidArgument)
	require.ErrorContains(t, err, `client is "nil"`)
	require.ErrorContains(t, err, `Options.TTL is "1.5s", want whole seconds, at least 1s`)
}

// Only a TTL of zero asks for the default.
func TestNewKeeper_RejectsNegativeTTL(t *testing.T) {
	client := etcdtest.NewClient(t, etcdtest.Shared())

	_, err := NewKeeper(t.Context(), client, &Options{TTL: -time.Second})
	require.ErrorContains(t, err, `Options.TTL is "-1s"`)
}

// A transient failure is retried with a backoff. The error names both the deadline and the failure.
func TestNewKeeper_RetriesGrantUntilDeadline(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		etcd.ttl = time.Second
		etcd.failRequests(rpctypes.ErrNoSpace)

		_, err := etcd.newKeeper(contextFor(t, time.Minute))
		require.ErrorIs(t, err, tenure.ErrNoSpace)
		require.ErrorIs(t, err, context.DeadlineExceeded)

		// The backoff grows to between one and two seconds.
		require.Greater(t, etcd.count(grantRequest), 20)
		require.Less(t, etcd.count(grantRequest), 100)
	})
}

// At startup, a rejected password is a configuration error, which retries would only hide.
func TestNewKeeper_FailsImmediatelyOnPermanentError(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		etcd.ttl = time.Second
		etcd.failRequests(rpctypes.ErrAuthFailed)

		_, err := etcd.newKeeper(t.Context())
		require.ErrorIs(t, err, tenure.ErrPermissionDenied)
		require.Equal(t, 1, etcd.count(grantRequest))
	})
}

// Even if the deadline cuts the first attempt short, the error says that etcd did not respond.
func TestNewKeeper_ReportsSilentEtcdAsUnreachable(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		etcd.ttl = time.Second
		etcd.silence()

		_, err := etcd.newKeeper(contextFor(t, time.Second))
		require.ErrorIs(t, err, tenure.ErrUnreachable)
		require.ErrorIs(t, err, context.DeadlineExceeded)
	})
}

// Tenure is not tested with releases before etcd 3.5, so a keeper does not start on one.
func TestNewKeeper_RejectsOldServer(t *testing.T) {
	t.Parallel()

	cluster := etcdtest.Start(t)

	for _, version := range []string{"3.4.37", "2.3.8"} {
		_, err := NewKeeper(testContext(t), cluster.Client(t, reportVersion(version)), nil)
		require.ErrorIs(t, err, tenure.ErrUnsupported)
		require.ErrorContains(t, err, "it runs etcd "+version+", and Tenure needs 3.5 or newer")
	}

	// From 3.5 on, it starts, even if the minor version is lower.
	for _, version := range []string{"3.5.0", "4.0.0"} {
		startKeeper(t, cluster.Client(t, reportVersion(version)), 0)
	}
}

// The lease identifies the owner, so two stores cannot share a keeper.
func TestKeeper_AllowsOneDependent(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		keeper := etcd.startKeeper(t)

		require.NoError(t, keeper.Attach(&fakeDependent{}))
		require.ErrorIs(t, keeper.Attach(&fakeDependent{}), ErrInUse)
	})
}

// A keeper keeps trying to replace a lost lease, and reports why it has none. The lost term never becomes valid again.
func TestKeeper_ReplacesLeaseAfterOutage(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		keeper := etcd.startKeeper(t)
		lost := awaitTerm(t, keeper)

		// The outage continues for a minute after the term has ended.
		etcd.silence()
		awaitEnd(t, lost, tenure.ErrUnreachable)

		_, err := keeper.Term(contextFor(t, time.Minute))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorIs(t, err, tenure.ErrUnreachable)
		require.Greater(t, etcd.count(grantRequest), 2)

		// etcd is back.
		etcd.heal()
		require.NotEqual(t, lost.ID(), awaitTerm(t, keeper).ID())
		require.Error(t, lost.Err())
	})
}

// While its NOSPACE alarm is raised, etcd renews leases but grants none.
func TestKeeper_RenewsButCannotReplaceLeaseWithoutSpace(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits for real leases.
	t.Parallel()

	const ttl = 6 * time.Second // long enough for etcd to be busy while it fills up

	cluster := etcdtest.Start(t, func(cfg *embed.Config) { cfg.QuotaBackendBytes = 256 << 10 })
	client := cluster.Client(t)
	keeper := startKeeper(t, client, ttl)
	term := awaitTerm(t, keeper)
	putKey(t, client, term)

	// The alarm alone does not end the term.
	cluster.FillUp(t)
	requireRenewedFor(t, term, ttl+time.Second)
	require.True(t, keyExists(t, client))

	// The lease is lost for another reason. There is no new one, and the keeper reports why.
	revokeLease(t, client, term)
	awaitEnd(t, term, tenure.ErrLeaseGone)

	_, err := keeper.Term(contextFor(t, time.Second))
	require.ErrorIs(t, err, tenure.ErrNoSpace)
	require.ErrorIs(t, err, context.DeadlineExceeded)

	// A new keeper gets no lease either.
	_, err = NewKeeper(contextFor(t, time.Second), client, nil)
	require.Error(t, err)

	// Once there is space, there is a term.
	cluster.FreeSpace(t)
	awaitTerm(t, keeper)
}

// Close succeeds and leaves no lease behind, whatever the keeper is doing. A hundred keepers are closed at random
// moments, by up to three concurrent calls, while a caller waits for their terms. Half of them have each lease revoked.
func TestKeeper_StartsAndStopsInAnyOrder(t *testing.T) {
	t.Parallel()

	client := etcdtest.Start(t).Client(t)
	random := rand.New(rand.NewPCG(testSeed(t), 0))

	ignore := func(*Term) {}
	revoke := func(term *Term) { _, _ = client.Revoke(context.Background(), term.ID()) } // Close may be faster.

	var running errgroup.Group
	for range testkit.Trials(t, 100) {
		lifetime := time.Duration(random.IntN(1500)) * time.Millisecond
		onTerm := []func(*Term){revoke, ignore}[random.IntN(2)]
		closers := 1 + random.IntN(3)

		running.Go(func() error {
			// The TTL also limits Close, which may be slow on a busy machine.
			keeper, err := NewKeeper(testContext(t), client, &Options{TTL: 15 * time.Second})
			if err != nil {
				return err
			}

			if err := keeper.Attach(&fakeDependent{}); err != nil {
				return err
			}

			running.Go(func() error { return followTerms(keeper, onTerm) })

			pause(t.Context(), lifetime)
			for range closers {
				running.Go(func() error { return keeper.Close(context.Background()) })
			}

			return nil
		})
	}

	require.NoError(t, running.Wait())

	// A grant that Close interrupted may have succeeded. That lease is unknown to the keeper, has no keys, and expires.
	awaitNoLeases(t, client)
}

// reportVersion makes etcd appear to run another version.
func reportVersion(version string) func(*clientv3.Config) {
	return interceptCalls(func(_ context.Context, call unaryCall) error {
		err := call.send()
		if status, ok := call.response.(*pb.StatusResponse); ok {
			status.Version = version
		}

		return err
	})
}

// followTerms calls onTerm with each of the keeper's terms, until the keeper is closed.
func followTerms(keeper *Keeper, onTerm func(*Term)) error {
	for {
		term, err := keeper.Term(context.Background())
		if errors.Is(err, ErrKeeperClosed) {
			return nil
		}

		if err != nil {
			return err
		}

		onTerm(term)
		<-term.Done()
	}
}

func awaitNoLeases(t *testing.T, client *clientv3.Client) {
	t.Helper()

	ctx := testContext(t)
	for {
		left, err := client.Leases(ctx)
		require.NoError(t, err)

		if len(left.Leases) == 0 {
			return
		}

		pause(ctx, 100*time.Millisecond)
	}
}
