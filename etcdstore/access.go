package etcdstore

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/storeaccess"
)

// The aliases keep the embedded fields unexported.
type (
	storeHandle = storeaccess.StoreHandle
	claimHandle = storeaccess.ClaimHandle
)

// fullClaim implements [storeaccess.FullClaim].
type fullClaim struct{ *Claim }

func (o fullClaim) Start() (tenure.Checkpoint, bool, error) {
	if o.start == nil {
		return tenure.Checkpoint{}, false, o.startErr
	}
	return *o.start, true, nil
}

func (o fullClaim) Checkpoint(ctx context.Context, at tenure.Checkpoint, ops ...clientv3.Op) error {
	return o.write(ctx, at, false, ops)
}

func (o fullClaim) Release(ctx context.Context, last *tenure.Checkpoint, ops ...clientv3.Op) error {
	return o.release(ctx, last, ops)
}

func (o fullClaim) Origin() storeaccess.Origin { return o.origin }
