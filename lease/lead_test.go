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

	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/lease"
)

// election has candidates that lead until their context is canceled. The test fails if two lead at a time.
type election struct {
	began    chan int64 // fencing tokens
	ended    chan error // causes
	returned chan error
	leaders  atomic.Int32
}

func elect(ctx context.Context, t *testing.T, options *lease.LockOptions, clients ...*clientv3.Client) *election {
	t.Helper()
	e := &election{began: make(chan int64, 100), ended: make(chan error, 100), returned: make(chan error, len(clients))}
	for _, client := range clients {
		go func() {
			e.returned <- lease.Lead(ctx, client, lockKey, func(ctx context.Context, lock *lease.Lock) error {
				if e.leaders.Add(1) > 1 {
					t.Error("two leaders")
				}
				defer e.leaders.Add(-1)
				e.began <- lock.FencingToken()
				<-ctx.Done()
				e.ended <- context.Cause(ctx)
				return ctx.Err()
			}, lease.OnGoClock(options))
		}()
	}
	return e
}

// stop cancels the candidates, none of which may have returned before.
func (e *election) stop(t *testing.T, cancel context.CancelFunc) {
	t.Helper()
	require.Empty(t, e.returned)
	cancel()
	for range cap(e.returned) {
		require.NoError(t, await(t, e.returned))
	}
}

func TestLead_SurvivesOutages(t *testing.T) {
	simulate(t, func(ctx context.Context, t *testing.T, etcd *etcdsim.Etcd) {
		a, linkA := etcd.Client()
		b, linkB := etcd.Client()
		core, logs := observer.New(zap.WarnLevel)
		ctx, cancel := context.WithCancel(ctx)
		e := elect(ctx, t, &lease.LockOptions{Logger: zap.New(core)}, a, b)
		token := await(t, e.began)
		for _, outage := range []time.Duration{9500 * time.Millisecond, 15 * time.Second, time.Hour} {
			linkA.Refuse()
			linkB.Refuse()
			<-time.After(outage)
			require.ErrorIs(t, await(t, e.ended), lease.ErrLockLost)
			linkA.Heal()
			linkB.Heal()
			healed, next := time.Now(), await(t, e.began)
			require.Less(t, time.Since(healed), 5*time.Second)
			require.Greater(t, next, token)
			token = next
		}
		require.Equal(t, 3, logs.FilterMessage("leadership lost (will campaign again)").Len())
		e.stop(t, cancel)
		requireHolder(t, a, "")
	})
}

func TestLead_SurvivesRejectedCredentials(t *testing.T) {
	t.Parallel()
	for name, set := range map[string]func(ctx context.Context, root *clientv3.Client, valid bool) error{
		"role": func(ctx context.Context, root *clientv3.Client, valid bool) (err error) {
			if valid {
				_, err = root.UserGrantRole(ctx, "labels", "labels")
			} else {
				_, err = root.UserRevokeRole(ctx, "labels", "labels")
			}
			return err
		},
		"password": func(ctx context.Context, root *clientv3.Client, valid bool) error {
			_, err := root.UserChangePassword(ctx, "labels", map[bool]string{true: "secret", false: "other"}[valid])
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cluster := etcdtest.Start(t)
			etcdtest.EnableAuth(t, cluster.Client(t), "secret", etcdtest.Grant{
				User: "labels", Prefix: "/labels/", Permission: clientv3.PermissionType(clientv3.PermReadWrite),
			})
			as := func(user string) *clientv3.Client {
				return cluster.Client(t, func(cfg *clientv3.Config) { cfg.Username, cfg.Password = user, "secret" })
			}
			root := as("root")
			core, logs := observer.New(zap.WarnLevel)
			ctx, cancel := context.WithCancel(t.Context())
			e := elect(ctx, t, &lease.LockOptions{LeaseTTL: 5 * time.Second, Logger: zap.New(core)}, as("labels"))
			await(t, e.began)
			require.NoError(t, set(soon(t), root, false))
			require.ErrorIs(t, await(t, e.ended), lease.ErrLockLost)
			require.Eventually(t, func() bool {
				return logs.FilterMessageSnippet("campaign failed").Len()+logs.FilterMessageSnippet("not granted").Len() > 0
			}, testTimeout, 10*time.Millisecond, "the next campaign is rejected")
			require.NoError(t, set(soon(t), root, true))
			await(t, e.began)
			e.stop(t, cancel)
		})
	}
}

// The function returns because its fence has failed, before any watch has reported the loss. That is not its result.
func TestLead_ReturnsOnlyResultOfLeader(t *testing.T) {
	simulate(t, func(ctx context.Context, t *testing.T, etcd *etcdsim.Etcd) {
		client, _ := etcd.Client()
		terms := 0
		err := lease.Lead(ctx, client, lockKey, func(ctx context.Context, _ *lease.Lock) error {
			if terms++; terms > 1 {
				return errTest
			}
			_, err := client.Delete(ctx, lockKey+"/", clientv3.WithPrefix())
			return err
		}, lease.OnGoClock(&lease.LockOptions{Logger: zap.NewNop()}))
		require.Equal(t, errTest, err)
		requireHolder(t, client, "")
	})
}

// The function gives up on a write long before the term ends, and returns its error.
func TestLead_SurvivesOutageReportedByFunction(t *testing.T) {
	simulate(t, func(ctx context.Context, t *testing.T, etcd *etcdsim.Etcd) {
		client, link := etcd.Client()
		terms := 0
		err := lease.Lead(ctx, client, lockKey, func(ctx context.Context, _ *lease.Lock) error {
			if terms++; terms > 1 {
				return errTest
			}
			link.Refuse()
			time.AfterFunc(5*time.Second, link.Heal)
			ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
			defer cancel()
			_, err := client.Put(ctx, "rate", "1.08")
			return err
		}, lease.OnGoClock(&lease.LockOptions{Logger: zap.NewNop()}))
		require.Equal(t, errTest, err)
		requireHolder(t, client, "")
	})
}

func TestLead_ReturnsIfClientIsClosed(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t)
	client, closed := cluster.Client(t), cluster.Client(t)
	leader := holdLock(t.Context(), client, nil)
	await(t, leader.held)
	e := elect(t.Context(), t, &lease.LockOptions{Logger: zap.NewNop()}, closed)
	awaitWaiters(t, client, 2)
	require.NoError(t, closed.Close())
	require.ErrorContains(t, await(t, e.returned), "the etcd client is closed")
	leader.release <- nil
	require.NoError(t, await(t, leader.returned))
}

func TestLead_CanceledCandidateReturnsNil(t *testing.T) {
	simulate(t, func(ctx context.Context, t *testing.T, etcd *etcdsim.Etcd) {
		client, _ := etcd.Client()
		leader := holdLock(ctx, client, nil)
		await(t, leader.held)

		campaigning, cancel := context.WithCancel(ctx)
		e := elect(campaigning, t, &lease.LockOptions{Logger: zap.NewNop()}, client)
		awaitWaiters(t, client, 2)
		e.stop(t, cancel)
		require.Empty(t, e.began)

		leader.release <- nil
		require.NoError(t, await(t, leader.returned))
	})
}

func TestLead_CanceledLeaderReturnsOnlyOtherErrors(t *testing.T) {
	simulate(t, func(ctx context.Context, t *testing.T, etcd *etcdsim.Etcd) {
		client, _ := etcd.Client()
		errSignal := fmt.Errorf("read commands: %w", io.EOF)

		for _, test := range []struct{ returned, want error }{
			{nil, nil},
			{context.Canceled, nil},
			{errSignal, nil},
			{fmt.Errorf("print: %w", context.Canceled), nil},
			{errors.Join(context.Canceled, errSignal), nil},
			{errTest, errTest},
			{fmt.Errorf("flush: %w", io.EOF), io.EOF},
			{errors.Join(context.Canceled, errTest), errTest},
			{context.DeadlineExceeded, context.DeadlineExceeded},
		} {
			leading, cancel := context.WithCancelCause(ctx)
			err := lease.Lead(leading, client, lockKey, func(context.Context, *lease.Lock) error {
				cancel(errSignal)
				return test.returned
			}, lease.OnGoClock(&lease.LockOptions{Logger: zap.NewNop()}))

			require.ErrorIs(t, err, test.want, "fn returned %v", test.returned)
		}
	})
}
