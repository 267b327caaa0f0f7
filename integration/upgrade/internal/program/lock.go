package program

import (
	"context"

	"github.com/tenure-go/tenure/lease"
)

const (
	// LockPrefix precedes the name of the group in the key of a lock.
	LockPrefix = "/locks/"

	// LockPartition takes the place of the partition in the lines of a lock.
	LockPartition = "lock"
)

// holdLock waits for a lock, and holds it until it is stopped.
func (p *program) holdLock(ctx context.Context) error {
	return lease.WithLock(ctx, p.etcd, LockPrefix+p.group.String(), func(ctx context.Context, lock *lease.Lock) error {
		p.say(Starts, LockPartition, lock.FencingToken(), 0)
		<-ctx.Done()
		p.say(Stops, LockPartition, lock.FencingToken(), 0)

		return nil
	}, nil)
}
