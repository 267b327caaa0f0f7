package lease_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/lease"
)

// One error lists all problems. MaxWait is one of them, because Lead campaigns until it is canceled.
func TestLead_RejectsInvalidArguments(t *testing.T) {
	t.Parallel()

	err := lease.Lead(t.Context(), nil, "", nil, &lease.LockOptions{LeaseTTL: 10, MaxWait: time.Second})

	require.ErrorIs(t, err, tenure.ErrInvalidArgument)
	for _, field := range []string{"etcd", "key", "fn", "options.LeaseTTL", "options.MaxWait"} {
		require.ErrorContains(t, err, field+" is ")
	}
}

// An outage ends the leadership, but not the campaign.
func TestLead_SurvivesOutages(t *testing.T) {
	simulate(t, func(t *testing.T, etcd *etcdsim.Etcd) {
		clientA, linkA := etcd.Client()
		clientB, linkB := etcd.Client()
		core, logs := observer.New(zap.WarnLevel)
		election := startElection(t, &lease.LockOptions{Logger: zap.New(core)}, clientA, clientB)
		token := election.awaitLeader(t)

		// All of these outages are longer than the 9 s for which a lease is trusted.
		for _, outage := range []time.Duration{9500 * time.Millisecond, 15 * time.Second, time.Hour} {
			linkA.Refuse()
			linkB.Refuse()
			elapse(outage)
			require.ErrorIs(t, election.awaitStepDown(t), lease.ErrLockLost)

			// Soon after etcd is back, there is a leader again, with a higher fencing token.
			linkA.Heal()
			linkB.Heal()
			healed := time.Now()
			nextToken := election.awaitLeader(t)
			require.Less(t, time.Since(healed), 5*time.Second)
			require.Greater(t, nextToken, token)

			token = nextToken
		}

		// Lead has not returned any of the losses, but has logged each.
		require.Equal(t, 3, logs.FilterMessage("leadership lost (will campaign again)").Len())
		election.stop(t)
		requireHolder(t, clientA, "")
	})
}

// Once a candidate has been in the queue, its configuration is known to work. Rejected credentials are then likely to
// be temporary, as during a rotation, and Lead keeps campaigning.
func TestLead_SurvivesRejectedCredentials(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()

	const user = "labels" // and its role

	for name, test := range map[string]struct {
		reject, accept func(ctx context.Context, root *clientv3.Client) (any, error)
	}{
		"role": {
			reject: func(ctx context.Context, root *clientv3.Client) (any, error) {
				return root.UserRevokeRole(ctx, user, user)
			},
			accept: func(ctx context.Context, root *clientv3.Client) (any, error) {
				return root.UserGrantRole(ctx, user, user)
			},
		},
		"password": {
			reject: func(ctx context.Context, root *clientv3.Client) (any, error) {
				return root.UserChangePassword(ctx, user, "other")
			},
			accept: func(ctx context.Context, root *clientv3.Client) (any, error) {
				return root.UserChangePassword(ctx, user, password)
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()

			cluster := etcdtest.Start(t)
			etcdtest.EnableAuth(t, cluster.Client(t), password,
				etcdtest.Grant{User: user, Prefix: "/labels/", Permission: readWrite})
			root := cluster.Client(t, asUser("root"))

			core, logs := observer.New(zap.WarnLevel)
			options := &lease.LockOptions{LeaseTTL: 5 * time.Second, Logger: zap.New(core)}
			election := startElection(t, options, cluster.Client(t, asUser(user)))
			election.awaitLeader(t)

			// etcd rejects the leader's renewals, and then its next campaign.
			_, err := test.reject(harness.Context(t), root)
			require.NoError(t, err)
			require.ErrorIs(t, election.awaitStepDown(t), lease.ErrLockLost)
			require.Eventually(t, func() bool {
				return logs.FilterMessageSnippet("campaign failed").Len()+logs.FilterMessageSnippet("not granted").Len() > 0
			}, harness.Timeout, 10*time.Millisecond)

			// When the credentials are valid again, the same call of Lead becomes the leader.
			_, err = test.accept(harness.Context(t), root)
			require.NoError(t, err)
			election.awaitLeader(t)
			election.stop(t)
		})
	}
}

// If the function returns after it has lost the lock, its result is not a leader's, even if no watch has reported the
// loss yet. Lead campaigns again.
func TestLead_ReturnsOnlyResultOfLeader(t *testing.T) {
	simulate(t, func(t *testing.T, etcd *etcdsim.Etcd) {
		client, _ := etcd.Client()

		loseLock := func(context.Context) error {
			deleteRecords(t, client)
			return nil
		}

		err := lease.Lead(t.Context(), client, lockKey, runOnceThenFail(loseLock), quietOptions())
		require.Equal(t, errOutOfPaper, err)
		requireHolder(t, client, "")
	})
}

// The function may notice an outage long before the term ends. Returning its error would end the campaign because of
// that outage.
func TestLead_SurvivesOutageReportedByFunction(t *testing.T) {
	simulate(t, func(t *testing.T, etcd *etcdsim.Etcd) {
		client, link := etcd.Client()

		// The outage lasts for 5 s, and the function gives up on a write after 2 s.
		writeInOutage := func(ctx context.Context) error {
			link.Refuse()
			time.AfterFunc(5*time.Second, link.Heal)
			return putWithin(ctx, client, 2*time.Second)
		}

		// Lead returns only the error of the next call, when etcd confirms that it is the leader's.
		err := lease.Lead(t.Context(), client, lockKey, runOnceThenFail(writeInOutage), quietOptions())
		require.Equal(t, errOutOfPaper, err)
		requireHolder(t, client, "")
	})
}

// A closed client never works again, so retrying would hang the caller.
func TestLead_ReturnsIfClientIsClosed(t *testing.T) {
	t.Parallel()

	cluster := etcdtest.Start(t)
	client := cluster.Client(t)
	leader := startCaller(t.Context(), client, nil)
	leader.awaitLock(t)

	candidateClient := cluster.Client(t)
	election := startElection(t, quietOptions(), candidateClient)
	awaitQueueLength(t, client, 2)

	require.NoError(t, candidateClient.Close())
	require.ErrorContains(t, await(t, election.returned), "the etcd client is closed")

	leader.release(t)
}

// A shutdown is not an error, even for a candidate that has never been the leader.
func TestLead_CanceledCandidateReturnsNil(t *testing.T) {
	simulate(t, func(t *testing.T, etcd *etcdsim.Etcd) {
		client, _ := etcd.Client()
		leader := startCaller(t.Context(), client, nil)
		leader.awaitLock(t)

		election := startElection(t, quietOptions(), client)
		awaitQueueLength(t, client, 2)

		election.stop(t)
		require.Empty(t, election.elected)

		leader.release(t)
	})
}

// At a shutdown, Lead drops an error that only repeats the cancellation or its cause. It returns any other, such as
// that of a last flush.
func TestLead_CanceledLeaderReturnsOnlyOtherErrors(t *testing.T) {
	simulate(t, func(t *testing.T, etcd *etcdsim.Etcd) {
		client, _ := etcd.Client()
		cause := fmt.Errorf("read commands: %w", io.EOF)

		for _, test := range []struct{ returned, want error }{
			{returned: nil, want: nil},
			{returned: context.Canceled, want: nil},
			{returned: cause, want: nil},
			{returned: fmt.Errorf("print: %w", context.Canceled), want: nil},
			{returned: errors.Join(context.Canceled, cause), want: nil},

			{returned: errOutOfPaper, want: errOutOfPaper},
			{returned: fmt.Errorf("flush: %w", io.EOF), want: io.EOF}, // It only wraps the same error as the cause.
			{returned: errors.Join(context.Canceled, errOutOfPaper), want: errOutOfPaper},
			{returned: context.DeadlineExceeded, want: context.DeadlineExceeded},
		} {
			ctx, cancel := context.WithCancelCause(t.Context())
			err := lease.Lead(ctx, client, lockKey, func(context.Context, *lease.Lock) error {
				cancel(cause)
				return test.returned
			}, quietOptions())

			require.ErrorIs(t, err, test.want, "fn returned %v", test.returned)
		}
	})
}

// An outage delays a shutdown by seconds, not by a TTL.
func TestLead_ReturnsSoonAfterCancellationDuringOutage(t *testing.T) {
	for name, disconnect := range etcdsim.Outages() {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, etcd *etcdsim.Etcd) {
				client, link := etcd.Client()
				ctx, stop := context.WithCancel(t.Context())
				defer stop()

				// The leader's write times out, and then the program stops.
				var stopped time.Time
				err := lease.Lead(ctx, client, lockKey, func(ctx context.Context, _ *lease.Lock) error {
					disconnect(t, link)
					require.Error(t, putWithin(ctx, client, time.Second))
					stop()
					stopped = time.Now()
					return nil
				}, quietOptions())

				// Checking the record takes a second, and revoking the lease two.
				require.NoError(t, err)
				require.LessOrEqual(t, time.Since(stopped), 3*time.Second)
			})
		})
	}
}

// runOnceThenFail returns a function for Lead that calls first once, and returns errOutOfPaper from then on.
func runOnceThenFail(first func(context.Context) error) func(context.Context, *lease.Lock) error {
	hasRun := false

	return func(ctx context.Context, _ *lease.Lock) error {
		if hasRun {
			return errOutOfPaper
		}

		hasRun = true
		return first(ctx)
	}
}

// candidates call Lead in the background, and lead until their context is canceled. The test fails if two lead at a
// time.
type candidates struct {
	count   int
	cancel  context.CancelFunc
	leaders atomic.Int32

	elected     chan int64 // each leader's fencing token
	steppedDown chan error // why each leader's context was canceled
	returned    chan error // what each call of Lead returns
}

// startElection starts one candidate for each client.
func startElection(t *testing.T, options *lease.LockOptions, clients ...*clientv3.Client) *candidates {
	t.Helper()

	ctx, cancel := context.WithCancel(t.Context())
	c := &candidates{
		count:       len(clients),
		cancel:      cancel,
		elected:     make(chan int64, 100),
		steppedDown: make(chan error, 100),
		returned:    make(chan error, len(clients)),
	}

	lead := func(ctx context.Context, lock *lease.Lock) error {
		if c.leaders.Add(1) > 1 {
			t.Error("two leaders")
		}
		defer c.leaders.Add(-1)

		c.elected <- lock.FencingToken()
		<-ctx.Done()
		c.steppedDown <- context.Cause(ctx)

		return ctx.Err()
	}

	for _, client := range clients {
		go func() { c.returned <- lease.Lead(ctx, client, lockKey, lead, lease.OnGoClock(options)) }()
	}

	return c
}

// awaitLeader waits for the next leader, and returns its fencing token.
func (c *candidates) awaitLeader(t *testing.T) int64 {
	t.Helper()
	return await(t, c.elected)
}

// awaitStepDown waits until the leader's context is canceled, and returns the cause.
func (c *candidates) awaitStepDown(t *testing.T) error {
	t.Helper()
	return await(t, c.steppedDown)
}

// stop cancels the candidates. None of them may have returned before, and all must return nil now.
func (c *candidates) stop(t *testing.T) {
	t.Helper()

	require.Empty(t, c.returned)
	c.cancel()

	for range c.count {
		require.NoError(t, await(t, c.returned))
	}
}
