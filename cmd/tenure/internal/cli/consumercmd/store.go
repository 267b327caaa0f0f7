package consumercmd

import (
	"cmp"
	"context"
	"errors"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cluster"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/lease"
)

// storeConnection is a connection to etcd, with a store that keeps a lease and can claim partitions.
type storeConnection struct {
	cluster *cluster.Cluster
	store   *etcdstore.Store
	log     *zap.Logger
}

// openStore connects to etcd and obtains a lease. It returns cli.ErrStopped if a signal interrupts that. If it
// succeeds, the caller must call [storeConnection.finish].
func openStore(ctx context.Context, a *cli.App, ttl time.Duration) (*storeConnection, error) {
	connected, err := cluster.Connect(ctx, a.Etcd, a.Log)
	if err != nil {
		return nil, cli.Stopped(ctx, err)
	}

	// By default, the store waits for as long as etcd cannot grant a lease. With --dial-timeout the user wants an error
	// instead: immediately if the reason is known, and otherwise after that time.
	bounded := ctx
	if !a.Etcd.Wait {
		if blocked := a.Etcd.Check(ctx, connected.Client).Blocked; blocked != nil {
			return nil, errors.Join(blocked, connected.Close())
		}

		var cancel func()
		bounded, cancel = context.WithTimeout(ctx, a.Etcd.DialTimeout)
		defer cancel()
	}

	store, err := etcdstore.New(bounded, connected.Client,
		&etcdstore.Options{Prefix: a.Etcd.Prefix, LeaseTTL: ttl, Logger: a.Log.Named("store")})
	if err != nil && ctx.Err() != nil {
		return nil, cmp.Or(connected.Close(), cli.ErrStopped)
	}

	if err != nil {
		return nil, errors.Join(connected.Explain(err), connected.Close())
	}

	// etcd's election timeout sets a minimum lease TTL. If there is no term, the store reports the reason.
	keeper := store.Session().Keeper
	if term, err := keeper.Term(bounded); err == nil && term.TTL() > keeper.TTL() {
		a.Log.Warn("etcd granted a longer lease than --ttl",
			zap.Duration("ttl", keeper.TTL()), zap.Duration("granted", term.TTL()))
	}

	return &storeConnection{cluster: connected, store: store, log: a.Log}, nil
}

// finish revokes the lease, which releases all partitions, and disconnects. It returns result, the outcome of the
// command's work, with advice if etcd caused it, and with the error of disconnecting, if any.
func (c *storeConnection) finish(ctx context.Context, result error) error {
	result = c.cluster.Explain(result)
	c.revokeLease(ctx)

	return errors.Join(result, c.cluster.Close())
}

// revokeLease closes the store, unless the member has already done so.
func (c *storeConnection) revokeLease(ctx context.Context) {
	if errors.Is(c.store.Session().Keeper.Err(), lease.ErrKeeperClosed) {
		return
	}

	// Usually a signal has canceled ctx by now.
	leaving, cancel := context.WithTimeout(context.WithoutCancel(ctx), cli.LeaveLimit)
	defer cancel()

	if err := c.store.Close(leaving); err != nil {
		c.log.Warn("lease not revoked, partitions stay owned until it expires", zap.Error(err))
	}
}
