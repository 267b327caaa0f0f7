package cluster

import (
	"context"
	"errors"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/internal/etcd/etcdrpc"
)

// deniedFor is how long a denial counts if etcd does not tell us when its permissions change.
const deniedFor = time.Hour

// commitProbe makes etcd commit requests that change nothing, and finds out whether the user may write.
//
// Each node logs a warning for each denied write. So after a denial, the probe asks for the revision of etcd's users
// and roles instead, which is a commit too, and tries another write only when that has changed.
type commitProbe struct {
	client *clientv3.Client
	prefix string

	isReadOnly      bool
	isDenialCurrent bool      // no user or role is known to have changed since
	authRevision    uint64    // from before the latest denied write, or 0
	quietUntil      time.Time // set if only root may ask for that revision, as in older releases
}

// send returns once etcd has committed one request, even one that it has denied. It updates isReadOnly.
func (p *commitProbe) send(ctx context.Context) error {
	if !p.isDenialCurrent {
		return p.tryWrite(ctx)
	}

	if time.Now().Before(p.quietUntil) {
		// etcd treats any nested transaction as a write, but an empty one needs no permission.
		return p.commit(ctx, clientv3.OpTxn(nil, nil, nil))
	}

	status, err := etcdrpc.Probe(ctx, p.client.AuthStatus)
	switch {
	case errors.Is(err, rpctypes.ErrPermissionDenied):
		p.quietUntil = time.Now().Add(deniedFor)
		p.isDenialCurrent = false
	case err != nil:
		return err
	case !status.Enabled, status.AuthRevision != p.authRevision:
		// The write is left to the next call, because the caller judges the time of a single commit.
		p.authRevision = status.AuthRevision
		p.isDenialCurrent = false
	}

	return nil
}

// tryWrite tests for write access to the whole prefix. etcd checks permissions regardless of the compare.
func (p *commitProbe) tryWrite(ctx context.Context) error {
	err := p.commit(ctx, clientv3.OpDelete(p.prefix, clientv3.WithPrefix()))
	isDenied := errors.Is(err, rpctypes.ErrPermissionDenied)
	if err != nil && !isDenied {
		return err
	}

	p.isReadOnly = isDenied
	p.isDenialCurrent = isDenied

	return nil
}

// commit sends a transaction that etcd commits like any other, but whose compare never holds.
func (p *commitProbe) commit(ctx context.Context, op clientv3.Op) error {
	_, err := etcdrpc.Probe(ctx, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		never := clientv3.Compare(clientv3.CreateRevision(p.prefix), ">", 1<<62)
		return p.client.Txn(ctx).If(never).Then(op).Commit()
	})

	return err
}
