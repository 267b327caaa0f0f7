package lease

import "errors"

// Errors of keepers and locks, in addition to those of package tenure.
var (
	// ErrClusterChanged means that the endpoints lead to another cluster, or to one restored from an older state. Keys
	// and revisions read earlier are no longer valid.
	ErrClusterChanged = errors.New("etcd cluster was replaced or restored from a snapshot")

	// ErrKeeperClosed means that the keeper was closed.
	ErrKeeperClosed = errors.New("the lease keeper is closed")

	// ErrInUse means that the keeper already has a dependent.
	ErrInUse = errors.New("the lease keeper is already in use by another store")

	// ErrLocked means that another holder did not release the lock within [LockOptions].MaxWait.
	ErrLocked = errors.New("lock is held")

	// ErrLockLost means that the lock was lost before the function of [WithLock] or [Lead] returned.
	ErrLockLost = errors.New("lock was lost")
)
