package etcdstore

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"golang.org/x/sync/semaphore"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/cleanupctx"
	"github.com/tenure-go/tenure/internal/loglimit"
	"github.com/tenure-go/tenure/internal/session"
	"github.com/tenure-go/tenure/internal/storeaccess"
	"github.com/tenure-go/tenure/internal/txn"
	"github.com/tenure-go/tenure/lease"
)

// ErrNoKeeper means that a store was created without a keeper, see [NewWithKeeper]. It can read and write checkpoints,
// but not claim partitions.
var ErrNoKeeper = session.ErrNoKeeper

// Options configures [New]. With a client from [github.com/tenure-go/tenure/etcdstore/etcdenv], Prefix and
// LeaseTTL default to their TENURE_* environment variables, if those are set.
type Options struct {
	// Prefix is the prefix of all keys. Defaults to "/tenure/v1".
	Prefix string

	// LeaseTTL is how long partitions stay owned after the process dies. It must be in whole seconds. Defaults to 10 s,
	// or longer if etcd has a long election timeout, see [lease.Options].TTL.
	LeaseTTL time.Duration

	// Logger logs what happens to the lease and to each partition, and why. Defaults to warnings and errors on
	// standard error; [zap.NewNop] turns them off.
	Logger *zap.Logger
}

// Store claims partitions, and lists and writes their records in etcd. It is safe for concurrent use.
type Store struct {
	storeHandle

	session  *session.Session
	meters   *meters
	pipeline *pipeline // of checkpoints

	sharesPipeline bool // whether pipeline belongs to another store, see WithKeeper

	// writing is shared by checkpoints until etcd responds, even if the caller has returned. Close acquires it
	// exclusively.
	writing *semaphore.Weighted

	mu      sync.Mutex
	known   map[string]*known // by ownership key
	period  period
	audited *lease.Term // see auditOn
}

// New returns a store with a lease of its own, which is how etcd finds out that the process has died. New waits until
// etcd grants the lease or ctx ends, which does not affect the store afterwards. Close the store before the client,
// which stays yours. Package etcdenv creates the recommended client.
//
// Errors: [tenure.ErrInvalidArgument]; [tenure.ErrPermissionDenied]; [tenure.ErrUnsupported]; ctx's error, with the
// reason why there is no lease.
func New(ctx context.Context, client *clientv3.Client, options *Options) (*Store, error) {
	if options == nil {
		options = &Options{}
	}
	keys, err := session.KeysFor(client, options.Prefix)
	if err != nil {
		return nil, err // before a lease is granted
	}
	keeper, err := lease.NewKeeper(ctx, client,
		&lease.Options{TTL: options.LeaseTTL, ReadKey: keys.Prefix + "/", Logger: options.Logger})
	if err != nil {
		return nil, err
	}
	s, err := NewWithKeeper(client, keeper, options)
	if err == nil {
		err = checkWritable(ctx, s.session, keys.Prefix+"/")
	}
	if err != nil {
		return nil, errors.Join(err, keeper.Close(context.WithoutCancel(ctx)))
	}
	return s, nil
}

// checkWritable returns an error if the client's user may not write a key. It sends a transaction that never writes:
// etcd checks the permissions for both of its branches.
func checkWritable(ctx context.Context, s *session.Session, key string) error {
	_, err := txn.Retry(ctx, s.Txn, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return s.Client.Txn(ctx).If(clientv3.Compare(clientv3.CreateRevision(key), "<", 0)).
			Then(clientv3.OpPut(key, "")).Commit()
	})
	if errors.Is(err, tenure.ErrPermissionDenied) {
		return fmt.Errorf("etcdstore: this user of etcd may not write %s: grant it the permission \"readwrite\" for this "+
			"prefix, or set Options.Prefix to another one: %w", key, err)
	}
	return err
}

// NewWithKeeper returns a store that claims partitions on the keeper's lease. The store owns the keeper, and closes it.
// With a nil keeper, the store is one for tools: it can list, and set checkpoints, but claims return an error.
//
// Errors: [tenure.ErrInvalidArgument]; [lease.ErrInUse] if another store has the keeper.
func NewWithKeeper(client *clientv3.Client, keeper *lease.Keeper, options *Options) (*Store, error) {
	if options == nil {
		options = &Options{}
	}
	keys, err := session.KeysFor(client, options.Prefix)
	if err != nil {
		return nil, err
	}
	shared, meters := session.New(client, keeper, keys, loglimit.New(options.Logger)), newMeters()
	s := &Store{
		session: shared, meters: meters,
		pipeline: newPipeline(pipelineEnv{commit: commitWrites(shared.Txn), sent: meters.countBatch}),
	}
	if err := s.open(); err != nil {
		s.pipeline.close()
		return nil, err
	}
	return s, nil
}

// WithKeeper returns another store that claims partitions on the given keeper's lease. Both stores batch their
// checkpoints into the same requests, and share the detected server limits and the counters in [Store.Metrics]. Close
// the returned store before this one. Use it in processes that run many consumers, each with its own lease.
//
// It returns [lease.ErrInUse] if another store has the keeper.
func (s *Store) WithKeeper(keeper *lease.Keeper) (*Store, error) {
	other := &Store{session: s.session.WithKeeper(keeper), meters: s.meters, pipeline: s.pipeline, sharesPipeline: true}
	return other, other.open()
}

// open initializes the state that stores do not share, and attaches the store to its keeper.
func (s *Store) open() error {
	s.storeHandle = storeaccess.NewStoreHandle(s.session)
	s.writing, s.known = semaphore.NewWeighted(math.MaxInt64), make(map[string]*known)
	if s.session.Keeper == nil {
		return nil
	}
	if err := s.session.Keeper.Attach(dependent{s}); err != nil {
		s.session.End()
		return fmt.Errorf("etcdstore: %w", err)
	}
	return nil
}

// Close waits for checkpoints in flight, and revokes the lease, which releases all partitions. If it returns an error,
// they are released when the lease expires. Calling Close again retries, and does nothing if the lease is revoked.
//
// If ctx is canceled or has expired, Close still tries for up to 2 s, as [lease.Keeper.Close] does.
func (s *Store) Close(ctx context.Context) error {
	if s.session.Keeper != nil {
		return s.session.Keeper.Close(ctx) // It calls stop.
	}
	ctx, cancel := cleanupctx.Context(ctx)
	defer cancel()
	s.stop(ctx)
	return nil
}

// stop waits for checkpoints in flight and stops the store's goroutines. It takes at most half of ctx's time, because
// revoking the lease is more important. The remaining checkpoints fail with [tenure.ErrClosed], or with
// [tenure.ErrOutcomeUnknown] if they had been sent.
func (s *Store) stop(ctx context.Context) {
	s.session.Refuse()
	answered := s.writing.TryAcquire(math.MaxInt64)
	if !answered {
		waiting, cancel := context.WithCancel(ctx)
		if end, bounded := ctx.Deadline(); bounded {
			waiting, cancel = context.WithTimeout(ctx, time.Until(end)/2)
		}
		defer cancel()
		if s.session.NoSpace(waiting) {
			cancel() // etcd accepts no checkpoints until it has space again.
		}
		if answered = s.writing.Acquire(waiting, math.MaxInt64) == nil; !answered {
			s.session.Log.Warn("checkpoints not confirmed", zap.Error(context.Cause(waiting)))
		}
	}
	s.session.End()
	if answered {
		s.writing.Release(math.MaxInt64) // Only after End, because a call that started before Close may be about to write.
	}
	if !s.sharesPipeline {
		s.pipeline.close()
	}
	s.session.Wait()
}

// dependent is the store as its keeper sees it.
type dependent struct{ store *Store }

var _ lease.Dependent = dependent{}

func (d dependent) Reads() ([]clientv3.Op, func(*clientv3.TxnResponse)) {
	return d.store.session.RenewalReads()
}

func (d dependent) Reclaim(ctx context.Context, term *lease.Term, cause error) error {
	return d.store.reclaim(ctx, term, cause)
}

func (d dependent) Close(ctx context.Context) { d.store.stop(ctx) }

// Metrics returns the Prometheus metrics of the store and its lease; docs/operations.md describes them. They have the
// same names for each store. If a process has several stores, distinguish them with prometheus.WrapRegistererWith. The
// metrics of a balancer's member include those of its store.
func (s *Store) Metrics() prometheus.Collector { //nolint:ireturn // Registries take this interface.
	all := append(s.meters.With(s.countOwned), s.session.Resyncs)
	if s.session.Keeper != nil {
		all = append(all, s.session.Keeper.Metrics())
	}
	return all
}

func (s *Store) countOwned() float64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := 0
	for _, k := range s.known {
		if k.mustStay() {
			n++
		}
	}
	return float64(n)
}
