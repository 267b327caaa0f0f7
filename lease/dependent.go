package lease

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Dependent is a component that attaches keys to a keeper's lease, such as a store. A keeper has at most one, because
// the lease identifies the owner.
//
// Not stable: this is for Tenure's own packages, and may change or be removed in any release.
type Dependent interface {
	// Reads returns the read operations that the keeper executes after each renewal, so that one request both confirms
	// the renewal and polls the dependent's keys. There must be at least one read. The keys need not exist, but the
	// client's user must be allowed to read them. The keeper calls observe with the responses once the renewal is
	// confirmed. Renewals overlap, so a later call may see an earlier revision. Neither function may block.
	Reads() (reads []clientv3.Op, observe func(*clientv3.TxnResponse))

	// Reclaim moves the dependent's keys from the lost term's lease to the new one. The keeper calls it before
	// [Keeper.Term] returns the new term and before it revokes the old lease, and retries errors until the new term
	// ends. ctx is canceled when the new term ends. cause is the reason the old term ended.
	Reclaim(ctx context.Context, term *Term, cause error) error

	// Close stops the dependent. [Keeper.Close] calls it before ending the term. It must return when ctx is canceled.
	// ctx has a deadline, which also applies to revoking the lease, so Close should leave part of the time for that.
	Close(ctx context.Context)
}
