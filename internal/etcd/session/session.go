// Package session implements the parts of a store that are independent of its record types: its lifetime, its lease,
// single-record updates, and watches. Packages etcdstore and groups share a session.
//
// A member's record is therefore on the same lease as its ownerships. With two leases, it could lose one and keep the
// other. The records of members are not in etcdstore itself, whose documentation would then list dozens of methods that
// only this module calls.
//
// This is why an internal package imports package lease: a session orders the writes of both stores with the move to a
// new lease.
package session

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"golang.org/x/sync/semaphore"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/defaults"
	"github.com/tenure-go/tenure/internal/etcd/etcdrpc"
	"github.com/tenure-go/tenure/internal/etcd/txn"
	"github.com/tenure-go/tenure/internal/loglimit"
	"github.com/tenure-go/tenure/internal/metrics"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/validate"
	"github.com/tenure-go/tenure/lease"
)

// Session holds a store's client, lease and goroutines. It is safe for concurrent use.
type Session struct {
	Client *clientv3.Client
	Txn    *txn.Client
	Keys   record.Keys
	Log    *zap.Logger

	// Keeper is nil if the store cannot claim.
	Keeper *lease.Keeper

	// Resyncs counts listings by [Session.Follow] after the first one.
	Resyncs *prometheus.CounterVec

	// The IDs of claims and writes; see NewID.
	nonce string
	ids   atomic.Uint64

	lease    leaseState
	memories memories
	managed  atomic.Bool // see Manage

	// The session closes in three steps: Refuse, End and Wait. Calls and goroutines are added to running under mu, so
	// that none is added once Wait may have begun.
	mu       sync.Mutex
	refusing bool            // no new calls begin
	lifetime context.Context // canceled when the session ends
	end      context.CancelCauseFunc
	running  sync.WaitGroup

	// The context of the current watches and the highest revision that they have reached, which Resync replaces. Guarded
	// by mu.
	watches    context.Context
	endWatches context.CancelCauseFunc
	watched    int64
}

// KeysFor validates the arguments of a store, and returns the keys under its prefix.
func KeysFor(client *clientv3.Client, prefix string) (record.Keys, error) {
	problems := new(validate.Problems)
	problems.At("client").Client(client)
	keys, err := record.NewKeys(cmp.Or(prefix, defaults.OfClient(client).Prefix))

	return keys, errors.Join(err, problems.Err())
}

// New returns a session. Call [Session.End] to stop its goroutines.
func New(client *clientv3.Client, keeper *lease.Keeper, keys record.Keys, log *zap.Logger) *Session {
	log = loglimit.WithFlags(log, keys.Flags())

	requests := txn.NewClient(client, log)
	if keeper != nil {
		requests.Starvation = keeper.Starvation
	}

	return open(&Session{
		Client: client, Txn: requests, Keys: keys, Log: log, Keeper: keeper, Resyncs: metrics.NewResyncs(),
	})
}

// WithKeeper returns another session with its own lease and lifetime. Both share the server's detected limits and
// latency.
func (s *Session) WithKeeper(keeper *lease.Keeper) *Session {
	return open(&Session{
		Client: s.Client, Txn: s.Txn, Keys: s.Keys, Log: s.Log, Keeper: keeper, Resyncs: s.Resyncs,
	})
}

// open initializes the state that sessions do not share.
func open(s *Session) *Session {
	s.nonce = rand.Text() + "-"
	s.lease.held = semaphore.NewWeighted(exclusiveWeight)
	s.lifetime, s.end = context.WithCancelCause(context.Background())
	s.watches, s.endWatches = context.WithCancelCause(context.Background())

	return s
}

// Context returns a context that is canceled with the cause [tenure.ErrClosed] when the session ends.
func (s *Session) Context() context.Context { return s.lifetime }

// Manage states that a member of package balancer runs the store. It must be called before the first claim, and cannot
// be undone. The store then leaves four things to the member, which knows more about them:
//
//   - Audits. The member calls Store.Audit when that is likely to find something. The store itself audits only while an
//     orphaned claim is possible.
//   - Getting partitions back after a lost lease. Their records are deleted with that lease, and the member claims them
//     again as fast as etcd allows.
//   - Logging lost partitions.
//   - The time limit of releases. They return as soon as their context is canceled, which the member does when its
//     lease can no longer be trusted.
func (s *Session) Manage() { s.managed.Store(true) }

// IsManaged reports whether [Session.Manage] was called.
func (s *Session) IsManaged() bool { return s.managed.Load() }

// Refuse makes calls of [Session.Begin] and [Session.Enter] return [tenure.ErrClosed] from now on.
func (s *Session) Refuse() {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.refusing = true
}

// End cancels the session's context, which stops its calls and goroutines. [Session.Wait] waits for them.
func (s *Session) End() {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.refusing = true
	s.end(tenure.ErrClosed)
}

// Wait waits for the session's calls and goroutines to return.
func (s *Session) Wait() { s.running.Wait() }

// Go starts a goroutine that [Session.Wait] waits for. It returns false and starts nothing if the session has ended.
func (s *Session) Go(run func()) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.lifetime.Err() != nil {
		return false
	}

	s.running.Go(run)

	return true
}

// Begin registers a call. [Session.Wait] blocks until the caller calls Done on the result.
func (s *Session) Begin(ctx context.Context) (call *sync.WaitGroup, err error) {
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	if s.refusing {
		return nil, tenure.ErrClosed
	}

	s.running.Add(1)

	return &s.running, nil
}

// Enter is like Begin, for calls that send their own requests. It returns a context that is also canceled when the
// session ends, and a function that the call must run when it returns. It succeeds even if ctx is already canceled,
// although the requests then fail, so that a stopping consumer can still record that it has released its partitions.
func (s *Session) Enter(ctx context.Context) (context.Context, func(), error) {
	call, err := s.Begin(context.WithoutCancel(ctx))
	if err != nil {
		return nil, nil, err
	}

	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(s.lifetime, func() { cancel(tenure.ErrClosed) })

	return ctx, func() {
		stop()
		cancel(nil)
		call.Done()
	}, nil
}

// NewID returns a unique ID for a claim or write, by which the session recognizes its own records.
func (s *Session) NewID() string { return s.nonce + strconv.FormatUint(s.ids.Add(1), 36) }

// IsOwn reports whether an ID was returned by this session's NewID.
func (s *Session) IsOwn(id string) bool { return strings.HasPrefix(id, s.nonce) }

// Change updates one record with compare-and-swap. decide returns the operations to apply, given the current record or
// nil. If the record has changed in the meantime, decide is called again with the new one. Change returns the revision
// of the update, or 0 if there was nothing to do.
func (s *Session) Change(
	ctx context.Context, key string, found *mvccpb.KeyValue, decide func(found *mvccpb.KeyValue) ([]clientv3.Op, error),
) (revision int64, err error) {
	pause := txn.NewBackoff()

	for {
		ops, err := decide(found)
		if err != nil || ops == nil {
			return 0, err
		}

		result, err := s.Txn.Commit(ctx, []clientv3.Cmp{txn.Unchanged(key, found.GetModRevision())}, ops,
			[]clientv3.Op{clientv3.OpGet(key)})
		if err != nil {
			return 0, err
		}

		if result.Succeeded {
			return result.Revision, nil
		}

		found = result.Record(0)
		if pause.Wait(ctx) != nil {
			return 0, context.Cause(ctx)
		}
	}
}

// CommitEach commits each Cond independently and joins their errors. things is the plural noun for the error message.
func (s *Session) CommitEach(ctx context.Context, things string, conds []txn.Cond) ([]txn.Result, error) {
	results := s.Txn.CommitAll(ctx, conds)
	var failures []error
	for _, result := range results {
		if result.Err != nil {
			failures = append(failures, result.Err)
		}
	}

	if len(failures) == 0 {
		return results, nil
	}

	return results, fmt.Errorf("%d of %d %s failed: %w", len(failures), len(conds), things, JoinDistinct(failures))
}

// JoinDistinct joins errors and omits duplicates, because many requests usually fail for the same reason.
func JoinDistinct(errs []error) error {
	seen := make(map[string]bool, len(errs))
	return errors.Join(slices.DeleteFunc(slices.Clone(errs), func(err error) bool {
		if err == nil || seen[err.Error()] {
			return true
		}

		seen[err.Error()] = true
		return false
	})...)
}

// List returns all records of one kind in a group, and the revision of the read.
//
// Errors: [tenure.ErrInvalidArgument]; [tenure.ErrClosed]; ctx's error; [tenure.ErrPermissionDenied].
func (s *Session) List(
	ctx context.Context, group tenure.Group, kind record.Kind,
) (kvs []*mvccpb.KeyValue, revision int64, err error) {
	if err := validate.Group(group).Err(); err != nil {
		return nil, 0, err
	}

	ctx, leave, err := s.Enter(ctx)
	if err != nil {
		return nil, 0, err
	}
	defer leave()

	resp, err := s.Txn.Get(ctx, s.Keys.Key(group, kind, ""), clientv3.WithPrefix())
	if err != nil {
		return nil, 0, err
	}

	return resp.Kvs, resp.Header.Revision, nil
}

// Fence returns a compare that succeeds only while the ownership has the same ETag. If the ETag is malformed, the
// compare always fails.
func (s *Session) Fence(o tenure.Ownership) clientv3.Cmp {
	etag, ok := record.ParseETag(o.ETag)
	if !ok || etag == 0 {
		// Matches no record. With 0, the compare would succeed while the record is missing.
		etag = -1
	}

	return txn.Unchanged(s.Keys.Key(o.Group, record.KindOwnership, o.PartitionID), etag)
}

// NoSpace reports whether etcd has raised its NOSPACE alarm. etcd then rejects writes, but still accepts deletions and
// renews leases. NoSpace returns false if no etcd node responds.
func (s *Session) NoSpace(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, txn.MinAttemptTimeout)
	defer cancel()

	status, err := etcdrpc.Status(ctx, s.Client)
	if err != nil {
		return false
	}

	return slices.ContainsFunc(status.Errors, func(text string) bool { return strings.Contains(text, "NOSPACE") })
}
