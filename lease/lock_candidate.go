package lease

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"golang.org/x/sync/semaphore"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/defaults"
	"github.com/tenure-go/tenure/internal/etcdrpc"
	"github.com/tenure-go/tenure/internal/identity"
	"github.com/tenure-go/tenure/internal/loglimit"
	"github.com/tenure-go/tenure/internal/retry"
)

const (
	// minResponseTime is the request timeout of an acquisition if MaxWait is shorter. It covers an etcd leader
	// election.
	minResponseTime = 5 * time.Second

	// holderWatchDelay is how long a lock is held before its record is watched. Short critical sections need no watch.
	holderWatchDelay = 250 * time.Millisecond
)

var (
	errRecordLost   = errors.New("the lock's record was deleted or overwritten, or its lease was revoked")
	errNotConfirmed = errors.New("etcd did not confirm the lock after the function failed")
	errClientClosed = errors.New("the etcd client is closed")
)

// candidate is the state of one call of [WithLock] or [Lead]. It has its own keeper, and one record on each of its
// leases. If that record is changed or deleted, the candidate ends the term, so the next record is on a new lease.
type candidate struct {
	shared  *shared
	keys    clientv3.KV
	key     string
	options LockOptions
	log     *zap.Logger

	// Set by join.
	keeper  *Keeper
	process *identity.Lock
	value   string

	hasQueued, hasRun bool

	running  *semaphore.Weighted // held from an acquisition until fn has returned
	followed atomic.Pointer[followed]
}

// version identifies one revision of a record.
type version struct {
	key         string
	modRevision int64
}

// isIn reports whether a read of the key found the record unchanged.
func (v version) isIn(found []*mvccpb.KeyValue) bool {
	return len(found) > 0 && found[0].ModRevision == v.modRevision
}

// followed is the record whose change a candidate waits for: the one ahead in the queue, or its own as the holder.
type followed struct {
	version

	changed func()
}

func newCandidate(etcd *clientv3.Client, key string, options *LockOptions) *candidate {
	c := &candidate{shared: share(etcd), key: key, running: semaphore.NewWeighted(1)}
	if options != nil {
		c.options = *options
	}

	c.options.Holder = cmp.Or(c.options.Holder, defaults.OfClient(etcd).OwnerID)
	c.keys, c.log = etcdrpc.KV(etcd, c.shared.conn), loglimit.New(c.options.Logger).With(zap.String("key", key))
	return c
}

// acquire waits for the lock. If it succeeds, the caller must call run.
func (c *candidate) acquire(ctx context.Context) (*Lock, error) {
	requests, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(c.shared.client.Ctx(), cancel)()

	waiting := requests
	if limit := c.options.MaxWait; limit != 0 {
		requests, cancel = context.WithTimeout(requests, max(limit, minResponseTime))
		defer cancel()

		waiting, cancel = context.WithTimeout(requests, limit)
		defer cancel()
	}

	lock, err := c.campaign(requests, waiting)
	switch {
	case err == nil:
		return lock, nil
	case c.shared.client.Ctx().Err() != nil:
		err = errClientClosed
	case errors.Is(err, ErrLocked) && ctx.Err() != nil:
		// The wait was cut short by ctx, not by MaxWait.
		err = ctx.Err()
	}

	return nil, fmt.Errorf("lease: %s not acquired: %w", c.key, err)
}

// campaign joins the queue, again under each new lease, until it holds the lock. It waits for other holders until
// waiting is canceled.
func (c *candidate) campaign(ctx, waiting context.Context) (*Lock, error) {
	if c.keeper == nil {
		if err := c.join(ctx, waiting); err != nil {
			return nil, err
		}
	}

	for {
		term, err := c.keeper.Term(ctx)
		if err != nil {
			return nil, err
		}

		lock, err := c.awaitTurn(ctx, waiting, term)
		if err == nil {
			if err := c.running.Acquire(ctx, 1); err != nil {
				return nil, ctx.Err()
			}

			// From now on, Reclaim keeps this lease.
			if term.Err() == nil {
				return lock, nil
			}

			c.running.Release(1)
		}

		if errors.Is(err, tenure.ErrLeaseGone) {
			term.ReportGone()
		}

		if term.Err() == nil {
			return nil, explainDenial(c.key, err)
		}
	}
}

// join starts the keeper, unless the lock is held and the caller is not willing to wait.
func (c *candidate) join(ctx, waiting context.Context) error {
	queue, err := readQueue(ctx, c.keys, c.key, c.log)
	if err != nil {
		return err
	}

	if queue = slices.DeleteFunc(queue, c.isDeadPredecessor); len(queue) > 0 && waiting.Err() != nil {
		return lockedBy(queue)
	}

	c.keeper, err = NewKeeper(ctx, c.shared.client, &Options{
		TTL:     c.options.LeaseTTL,
		ReadKey: c.key + "/",
		Logger:  c.log,
		Clock:   c.options.clock,
	})

	if err != nil {
		return err
	}

	if c.options.Holder != "" {
		// Without it, a successor waits until the lease has expired.
		c.process, _ = identity.AcquireLock()
	}

	value, err := json.Marshal(lockValue{Holder: cmp.Or(c.options.Holder, identity.NewOwnerID()), Lock: c.process.Name()})
	if err != nil {
		return fmt.Errorf("encode the record: %w", err)
	}

	c.value = string(value)
	return c.keeper.Attach(c)
}

func lockedBy(queue []lockRecord) error { return fmt.Errorf("%w by %q", ErrLocked, queue[0].Holder) }

// awaitTurn puts the term's record, and waits until it is the oldest one. It follows only the record ahead of it, so a
// release wakes up one caller.
func (c *candidate) awaitTurn(ctx, waiting context.Context, term *Term) (*Lock, error) {
	ctx, cancel := endWith(ctx, term)
	defer cancel(nil)

	waiting, cancel = endWith(waiting, term)
	defer cancel(nil)

	own := recordKey(c.key, term.ID())

	// If the record exists, an earlier copy was applied.
	queue, revision, err := c.list(ctx, clientv3.OpTxn(
		[]clientv3.Cmp{clientv3.Compare(clientv3.CreateRevision(own), "=", 0)},
		[]clientv3.Op{clientv3.OpPut(own, c.value, clientv3.WithLease(term.ID()))}, nil))

	for err == nil {
		c.hasQueued = true
		place := slices.IndexFunc(queue, func(r lockRecord) bool { return r.key == own && r.modRevision == r.createRevision })
		switch {
		case place < 0:
			term.end(errRecordLost)
			return nil, term.Err()
		case place == 0:
			return &Lock{term: term, record: queue[0].version}, nil
		case !c.revokeDeadPredecessors(ctx, queue[:place]):
			c.log.Info("waiting for the lock", zap.String("holder", queue[0].Holder))
			if !c.awaitChange(waiting, queue[place-1].version, revision) {
				return nil, lockedBy(queue)
			}
		}

		ahead := queue
		if queue, revision, err = c.list(ctx); err != nil && waiting.Err() != nil && term.Err() == nil {
			return nil, lockedBy(ahead)
		}
	}

	return nil, err
}

// list applies operations, and returns the queue after them and its revision.
func (c *candidate) list(ctx context.Context, ops ...clientv3.Op) (queue []lockRecord, revision int64, err error) {
	err = persist(ctx, retry.NewBackoff(reclaimMinBackoff, reclaimMaxBackoff), func(ctx context.Context) error {
		answer, err := c.keys.Txn(clientv3.WithRequireLeader(ctx)).Then(append(ops, getRecords(c.key))...).Commit()
		if err == nil {
			queue = queueOf(c.key, answer.Responses[len(ops)].GetResponseRange().Kvs)
			revision = answer.Header.Revision
		}

		return etcdrpc.Classify(err)
	}, etcdrpc.IsTransient)

	return queue, revision, err
}

// isDeadPredecessor reports whether a record belongs to a provably dead process with the same Holder.
func (c *candidate) isDeadPredecessor(r lockRecord) bool {
	return r.Holder == c.options.Holder && identity.IsDead(r.Lock)
}

// revokeDeadPredecessors revokes their leases, and reports whether it revoked any. Leases that it cannot revoke expire.
func (c *candidate) revokeDeadPredecessors(ctx context.Context, ahead []lockRecord) (revoked bool) {
	for _, r := range ahead {
		if c.isDeadPredecessor(r) && c.keeper.revoke(ctx, r.lease) == nil {
			c.log.Info("lease of a dead predecessor revoked", zap.String("holder", r.Holder), leaseID(r.lease))
			identity.ForgetLock(r.Lock)
			revoked = true
		}
	}

	return revoked
}

// awaitChange reports whether a record changed after revision since, before ctx was canceled. If since is 0, it starts
// with a read. Lease renewals also read the record, because a watch can stall, and some etcd releases have lost events.
func (c *candidate) awaitChange(ctx context.Context, v version, since int64) bool {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	changed := func() { cancel(errRecordLost) }
	c.followed.Store(&followed{v, changed})
	defer c.followed.Store(nil)

	for pause := retry.NewBackoff(reclaimMinBackoff, reclaimMaxBackoff/2); ctx.Err() == nil; since = 0 {
		unchanged := true
		if since == 0 {
			since, unchanged = c.check(ctx, v)
		}

		if !unchanged || since > 0 && c.watch(ctx, v.key, since) {
			changed()
		}

		// The loop checks ctx.
		_ = pause.Wait(ctx)
	}

	return errors.Is(context.Cause(ctx), errRecordLost)
}

// watch reports whether a key changed after a revision, before the watch ended.
func (c *candidate) watch(ctx context.Context, key string, since int64) bool {
	ctx, cancel := context.WithTimeout(ctx, etcdrpc.MaxWatchDuration)
	defer cancel()

	for response := range etcdrpc.Watch(ctx, c.shared.client, key, clientv3.WithRev(since+1)) {
		if len(response.Events) > 0 {
			return true
		}
	}

	return false
}

// check reads a record once. If that fails, the revision is 0, and the record counts as unchanged.
func (c *candidate) check(ctx context.Context, v version) (revision int64, unchanged bool) {
	ctx, cancel := context.WithTimeout(clientv3.WithRequireLeader(ctx), minAttemptTimeout)
	defer cancel()

	found, err := c.keys.Get(ctx, v.key)
	if err != nil {
		return 0, true
	}

	return found.Header.Revision, v.isIn(found.Kvs)
}

// outcome is the result of a call of fn.
type outcome struct {
	returned    error
	lost        error // why the term ended; nil if the lock was held until fn returned
	isConfirmed bool  // etcd responded to the read of the record after fn returned
}

func (o outcome) err() error {
	switch {
	case o.lost == nil, errors.Is(o.returned, o.lost): // fn has returned its context's cause
		return o.returned
	case o.returned == nil:
		return fmt.Errorf("%w: %w", ErrLockLost, o.lost)
	}

	return fmt.Errorf("%w: %w: %w", ErrLockLost, o.lost, o.returned)
}

// run calls fn with a context that is canceled when the lock can no longer be trusted.
func (c *candidate) run(ctx context.Context, lock *Lock, fn func(context.Context, *Lock) error) outcome {
	defer c.running.Release(1)

	c.hasRun = true
	owned, disown := endWith(context.WithoutCancel(ctx), lock.term)
	lock.owned = owned
	var watching sync.WaitGroup
	defer watching.Wait()
	defer disown(nil)

	watching.Go(func() {
		if retry.Sleep(owned, holderWatchDelay) == nil && c.awaitChange(owned, lock.record, 0) {
			lock.term.end(errRecordLost)
		}
	})

	holding, cancel := endWith(ctx, lock.term)
	defer cancel(nil)

	c.log.Info("lock acquired", zap.Int64("fencing_token", lock.FencingToken()))
	returned := fn(holding, lock)

	// fn may have returned because its fence failed. The outcome must not depend on whether the watch was faster.
	revision, unchanged := c.check(owned, lock.record)
	if !unchanged {
		lock.term.end(errRecordLost)
	}

	return outcome{returned: returned, lost: lock.term.Err(), isConfirmed: revision > 0}
}

// close revokes the leases, which releases the lock or leaves the queue.
func (c *candidate) close(ctx context.Context) {
	defer c.shared.release()

	if c.keeper == nil {
		return
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	// The caller gave up waiting, so allow only the short cleanup timeout of a canceled context.
	if !c.hasRun {
		cancel()
	}

	if err := c.keeper.Close(ctx); err != nil {
		c.log.Warn("lock record not deleted (will expire with its lease)", zap.Error(err))

		// The next call with this Holder revokes the lease, as if this process were dead.
		_ = c.process.File().Close()
		return
	}

	c.process.Release()
}

// Reads implements [Dependent].
func (c *candidate) Reads() ([]clientv3.Op, func(*clientv3.TxnResponse)) {
	f := c.followed.Load()
	if f == nil {
		return []clientv3.Op{clientv3.OpGet(c.key + "/")}, func(*clientv3.TxnResponse) {}
	}

	return []clientv3.Op{clientv3.OpGet(f.key)}, func(answer *clientv3.TxnResponse) {
		if !f.isIn(answer.Responses[0].GetResponseRange().Kvs) {
			f.changed()
		}
	}
}

// Reclaim implements [Dependent]. It keeps the keeper from revoking the lost lease while fn still runs.
func (c *candidate) Reclaim(ctx context.Context, _ *Term, _ error) error {
	if c.running.Acquire(ctx, 1) == nil {
		c.running.Release(1)
	}

	return nil
}

// Close implements [Dependent].
func (c *candidate) Close(context.Context) {}

// termContext is canceled when a term ends. Its Err detects this even if no timer has fired yet.
type termContext struct {
	context.Context

	term   *Term
	cancel context.CancelCauseFunc
}

// endWith returns a termContext. Its cancel function waits for the goroutine that follows the term.
func endWith(ctx context.Context, term *Term) (context.Context, context.CancelCauseFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	bound := termContext{ctx, term, cancel}
	var following sync.WaitGroup
	following.Go(func() {
		select {
		case <-term.Done():
			_ = bound.Err()
		case <-ctx.Done():
		}
	})

	return bound, func(cause error) {
		cancel(cause)
		following.Wait()
	}
}

// Err implements [context.Context].
func (c termContext) Err() error {
	if err := c.term.Err(); err != nil {
		c.cancel(fmt.Errorf("%w: %w", ErrLockLost, err))
	}

	return c.Context.Err()
}
