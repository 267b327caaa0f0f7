package session

import (
	"context"
	"errors"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcd/etcdrpc"
	"github.com/tenure-go/tenure/internal/etcd/txn"
	"github.com/tenure-go/tenure/internal/retry"
)

const (
	// resyncInterval is how often Follow lists its range again even if the watch works: some etcd releases have lost
	// watch events (etcd issues 17529, 18089, 19179). A jitter of up to a tenth is added.
	resyncInterval = etcdrpc.MaxWatchDuration * 10 / 11

	// resyncIntervalWithoutKeeper applies to a session without a keeper, which has no other way to detect a cluster
	// change.
	resyncIntervalWithoutKeeper = time.Minute

	// minWatchDuration is how long a watch must last to reset the backoff before the next one.
	minWatchDuration = time.Second

	// maxDeniedPause is the maximum backoff after etcd has denied a read.
	maxDeniedPause = 15 * time.Second
)

// Values of the label "reason" of Session.Resyncs.
const (
	resyncLost     = "lost"
	resyncPeriodic = "periodic"
)

// Feed receives the records in a range of keys: first a snapshot at one revision, and then the events of all later
// revisions in order. The events of one revision are never split across calls of Apply.
type Feed struct {
	From, To string
	Reset    func(kvs []*mvccpb.KeyValue, revision int64)
	Apply    func(events []*clientv3.Event, revision int64)

	// OnlyDeletions makes etcd filter out all other events.
	OnlyDeletions bool

	// List may be set instead of Reset, by a feed that lists the range itself. It returns the revision of the listing.
	List func(ctx context.Context) (revision int64, err error)
}

// Follow keeps a feed up to date until ctx is canceled. It relists the range every ten minutes, and whenever the watch
// is lost, for example to a compaction or to an etcd node without a leader. It returns ctx's cause or a permanent
// error. After the first listing, it also retries if etcd denies access, because an administrator may be changing a
// role.
func (s *Session) Follow(ctx context.Context, f Feed) error {
	pause := txn.NewBackoff()
	denied := retry.NewBackoff(time.Second, maxDeniedPause)
	listed := false

	for {
		// Get this context before the listing. If the cluster changes in between, the listed revision is meaningless, and
		// the watch must not wait for it.
		current := s.UntilResync()

		revision, err := s.list(ctx, f)
		if listed && errors.Is(err, tenure.ErrPermissionDenied) {
			s.Log.Warn("listing denied (will retry)", zap.String("from", f.From), zap.Error(err))
			if denied.Wait(ctx) != nil {
				return context.Cause(ctx)
			}

			continue
		}

		// [txn.Client].RequestLimit is for callers that wait. A feed that has its records outlasts any outage.
		if listed && ctx.Err() == nil && errors.Is(err, context.DeadlineExceeded) {
			continue
		}

		if err != nil {
			return err
		}

		listed = true
		denied.Reset()

		began := time.Now()
		reason := resyncPeriodic
		if err := s.followFrom(ctx, current, f, revision); err != nil {
			reason = resyncLost
			s.Log.Warn("watch lost (will list again)", zap.String("from", f.From), zap.Error(err))
		}

		// If every watch fails immediately, the backoff keeps growing, so that we do not list the range in a tight loop.
		if time.Since(began) > minWatchDuration {
			pause.Reset()
		}

		if pause.Wait(ctx) != nil {
			return context.Cause(ctx)
		}

		s.Resyncs.WithLabelValues(reason).Inc()
	}
}

// list resets a feed to the records in its range, and returns the revision at which it has read them.
func (s *Session) list(ctx context.Context, f Feed) (revision int64, err error) {
	if f.List != nil {
		return f.List(ctx)
	}

	listed, err := s.Txn.Get(ctx, f.From, clientv3.WithRange(f.To))
	if err != nil {
		return 0, err
	}

	f.Reset(listed.Kvs, listed.Header.Revision)
	return listed.Header.Revision, nil
}

// followFrom applies the events after a revision until the watch is lost or the next resync is due, which is not an
// error. It also returns when current is canceled: in another cluster, the revision may be far in the future, and etcd
// would send nothing until it is reached.
func (s *Session) followFrom(ctx, current context.Context, f Feed, revision int64) error {
	interval := resyncInterval
	if s.Keeper == nil {
		interval = resyncIntervalWithoutKeeper
	}

	ctx, cancel := context.WithTimeout(ctx, interval+retry.Jitter(interval/10))
	defer cancel()
	defer context.AfterFunc(current, cancel)()

	s.noteWatched(revision)

	options := []clientv3.OpOption{clientv3.WithRange(f.To), clientv3.WithRev(revision + 1)}
	if f.OnlyDeletions {
		options = append(options, clientv3.WithFilterPut())
	}

	for resp := range etcdrpc.Watch(ctx, s.Client, f.From, options...) {
		if err := resp.Err(); err != nil {
			return err
		}

		// After a reconnection, etcd's client resumes the watch after this revision at the latest.
		s.noteWatched(resp.Header.GetRevision())

		// The header's revision may be ahead of the events. With it, the feed would count as up to date with changes that
		// it has yet to receive.
		if len(resp.Events) > 0 {
			f.Apply(resp.Events, resp.Events[len(resp.Events)-1].Kv.ModRevision)
		}
	}

	return context.Cause(current)
}

func (s *Session) noteWatched(revision int64) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.watched = max(s.watched, revision)
}

// WatchedRevision returns the highest revision that a watch of Follow has reached. If etcd has a lower one, that watch
// gets no events until etcd has caught up, or Resync is called.
func (s *Session) WatchedRevision() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()

	return s.watched
}

// Resync makes Follow relist everything. Call it when the endpoints lead to another cluster, or a watch has stalled.
func (s *Session) Resync(cause error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.endWatches(cause)
	s.watches, s.endWatches = context.WithCancelCause(context.Background())
	s.watched = 0
}

// UntilResync returns a context that the next call of Resync cancels.
func (s *Session) UntilResync() context.Context {
	s.mu.Lock()
	defer s.mu.Unlock()

	return s.watches
}
