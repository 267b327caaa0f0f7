package balancer

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
)

// errUnprepared means that a checkpoint was not sent, because the driver's BeforeCheckpoint has failed.
var errUnprepared = errors.New("the checkpoint's work is not durable")

// preparedClaim is a claim that calls the driver's BeforeCheckpoint ahead of each checkpoint.
type preparedClaim struct {
	*etcdstore.Claim

	before func(ctx context.Context) error
}

func (c preparedClaim) WriteCheckpoint(ctx context.Context, at tenure.Checkpoint, ops ...clientv3.Op) error {
	if err := c.before(ctx); err != nil {
		return fmt.Errorf("%w: %w", errUnprepared, err)
	}

	return c.Claim.WriteCheckpoint(ctx, at, ops...)
}

func (c preparedClaim) ReleaseWithCheckpoint(ctx context.Context, last tenure.Checkpoint, ops ...clientv3.Op) error {
	if err := c.before(ctx); err != nil {
		// The member forgets the partition whatever we return, so it must be released anyway.
		return cmp.Or(c.Release(ctx, tenure.Position{}), fmt.Errorf("%w: %w", errUnprepared, err))
	}

	return c.Claim.ReleaseWithCheckpoint(ctx, last, ops...)
}
