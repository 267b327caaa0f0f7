package balancer

import (
	"context"
	"errors"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/backoff"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/loglimit"
)

// Directory knows who owns the partitions of a group, and at which [Options].Address. It follows etcd with one watch,
// so lookups are local. Any process can open one for any group: of a balancer, a consumer or a job. It is independent
// of the process's [Member], so it works before Run and after it. It is safe for concurrent use.
//
// To pass HTTP requests on to the owner, use [github.com/tenure-go/tenure/balancer/router], which implements both the
// sender and the receiver. For other protocols, see [Directory.Do].
//
// A directory usually learns of a claim within milliseconds. While etcd is unreachable, it keeps its last contents. If
// its watch stops without an error, or etcd is restored, it is up to date again about 3 s after Do begins to wait, 7 s
// after the next rebalance, and 70 s after any other change.
type Directory struct {
	store  *groups.Store
	owners *groups.Owners
	group  tenure.Group
}

// DirectoryOptions configure a [Directory].
type DirectoryOptions struct {
	// Prefix must be the [Options].Prefix of the group's members. Defaults to TENURE_PREFIX for a client
	// from package etcdenv, and otherwise to "/tenure/v1".
	Prefix string

	// Logger is as in [Options]. Defaults to warnings and errors on standard error.
	Logger *zap.Logger
}

// Owner describes the owner of a partition.
type Owner struct {
	ID           string // its [Options].OwnerID
	Address      string // its [Options].Address, or empty if it has none
	FencingToken int64  // of the ownership, see [Partition.FencingToken]
}

// Errors of [Directory.Do].
var (
	// ErrNotOwner tells [Directory.Do] that a request had no effect: the connection could not be opened, or the receiver
	// refused it because it does not run the partition's handler. Do not return it after a timeout or a broken
	// connection, unless the request is idempotent: the owner may have executed it.
	ErrNotOwner = errors.New("not the owner of the partition")

	// ErrNotDelivered means that [Directory.Do] has given up, and the request had no effect.
	ErrNotDelivered = errors.New("request not delivered")

	// ErrUnknownPartition means that the group's members do not list the partition. They add a new partition up to
	// [Options].SourceInterval after their [Source] has it.
	ErrUnknownPartition = errors.New("unknown partition")

	// ErrNoAddress means that the partition's owner has not set [Options].Address.
	ErrNoAddress = errors.New("the owner has no address (set balancer.Options.Address)")
)

// OpenDirectory reads the group's ownerships, and waits for etcd if necessary. ctx applies only to that: the directory
// works until [Directory.Close]. The group need not exist yet. options may be nil.
//
// Errors: [tenure.ErrInvalidArgument]; [tenure.ErrPermissionDenied] without permission to read the group; ctx's error.
func OpenDirectory(
	ctx context.Context, etcd *clientv3.Client, group tenure.Group, options *DirectoryOptions,
) (*Directory, error) {
	if options == nil {
		options = &DirectoryOptions{}
	}
	store, err := groups.Open(etcd, options.Prefix, loglimit.New(options.Logger).With(zap.Stringer("group", group)))
	if err := errors.Join(err, checkGroup(group)); err != nil {
		return nil, err
	}
	owners, err := store.WatchOwners(ctx, group)
	if err != nil {
		store.Close()
		return nil, fmt.Errorf("balancer: read the owners of %v: %w", group, err)
	}
	return &Directory{store: store, owners: owners, group: group}, nil
}

// Owner returns the owner of a partition. It returns false while the partition has none, and after Close. It sends no
// request.
//
// The result can be outdated by the time it is used. Also, a member owns a partition shortly before its handler starts,
// and after it has returned. So the receiver of a request must check that it runs the partition's handler, even if the
// directory names the process itself.
func (d *Directory) Owner(partition string) (Owner, bool) {
	owner := d.owners.Lookup(partition).Owner
	return Owner{owner.ID, owner.Address, owner.Revision}, owner.ID != ""
}

// The delay before Do calls send again for the same ownership.
const (
	minResendDelay = 5 * time.Millisecond
	maxResendDelay = 250 * time.Millisecond
)

// Do calls send with the partition's owner, and returns send's error. If that matches [ErrNotOwner], Do calls send
// again as soon as there is another owner, and after at most 250 ms if it is still the same. While the partition has no
// owner, Do waits. That takes up to a lease TTL after a crash, and has no end for a partition that is paused or
// finished, so give ctx a deadline. send gets ctx.
//
// The receiver must execute the request only while it runs the partition's handler. Otherwise it must refuse it, and
// never pass it on: two processes whose directories disagree would send it back and forth. The owner can be this
// process, which needs no special case.
//
// Do's own errors match [ErrNotDelivered], and their reason: [ErrUnknownPartition], once the group's first member has
// joined; [ErrNoAddress]; [tenure.ErrClosed]; or ctx's error, with what Do was waiting for. Any other error is from
// send, and the request may have had an effect. So ctx's error alone does not mean that it can be repeated.
func (d *Directory) Do(ctx context.Context, partition string, send func(ctx context.Context, owner Owner) error) error {
	delay := backoff.New(minResendDelay, maxResendDelay)
	var waiting error
	for ctx.Err() == nil {
		found := d.owners.Lookup(partition)
		switch owner := found.Owner; {
		case found.Err != nil:
			return d.failure(partition, found.Err)
		case owner.ID == "" && !found.HasList:
			waiting = fmt.Errorf("no member has joined under the prefix %q", d.store.Keys.Prefix)
		case owner.ID == "" && !found.Listed:
			d.owners.SuspectList()
			return d.failure(partition, ErrUnknownPartition)
		case owner.ID == "":
			waiting = errors.New("it has no owner")
		case owner.Address == "":
			d.owners.Suspect(partition)
			return d.failure(partition, fmt.Errorf("%.128q: %w", owner.ID, ErrNoAddress))
		default:
			err := send(ctx, Owner{owner.ID, owner.Address, owner.Revision})
			if !errors.Is(err, ErrNotOwner) {
				return err
			}
			waiting = fmt.Errorf("%.128q at %s: %w", owner.ID, owner.Address, err)
		}
		d.owners.Suspect(partition)
		if d.awaitChange(ctx, partition, found, delay.Next()) {
			delay.Reset()
		}
	}
	if waiting == nil {
		return d.failure(partition, context.Cause(ctx))
	}
	return d.failure(partition, fmt.Errorf("%w: %w", context.Cause(ctx), waiting))
}

// awaitChange waits until the partition has another ownership than found, and reports whether it has.
func (d *Directory) awaitChange(ctx context.Context, partition string, found groups.Lookup, limit time.Duration) bool {
	timer := time.NewTimer(limit)
	defer timer.Stop()
	for now := found; now.Owner == found.Owner && now.Err == nil; now = d.owners.Lookup(partition) {
		select {
		case <-now.Changed:
		case <-timer.C:
			return false
		case <-ctx.Done():
			return false
		}
	}
	return true
}

func (d *Directory) failure(partition string, err error) error {
	return fmt.Errorf("balancer: partition %.128q of %v: %w: %w", partition, d.group, ErrNotDelivered, err)
}

// Close stops the watch, and calls of Do that wait. It does not close the etcd client. Calling it again does nothing.
func (d *Directory) Close() { d.store.Close() }
