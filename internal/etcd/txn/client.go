package txn

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc/connectivity"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcd/etcdrpc"
	"github.com/tenure-go/tenure/internal/retry"
	"github.com/tenure-go/tenure/internal/starvation"
)

// The first attempt at a request has a timeout of latencyFactor times the latency of the latest response, but at least
// MinAttemptTimeout. The timeout grows by half with each further attempt, up to MaxAttemptTimeout. etcd's client uses
// its endpoints round-robin, so short timeouts fail over quickly from an unresponsive etcd node.
const (
	MinAttemptTimeout = 500 * time.Millisecond
	MaxAttemptTimeout = 8 * time.Second
	latencyFactor     = 4

	// timeoutPerOp extends the timeout for each operation of a request. When etcd is busy, for example because many
	// members start together, it still applies a copy that timed out, and each retry of a hundred claims costs as much
	// as the first.
	timeoutPerOp = 10 * time.Millisecond
)

// initialLatency is the assumed latency before the first response. It is high because many processes may start at the
// same time.
const initialLatency = 500 * time.Millisecond

const (
	minBackoff = 20 * time.Millisecond
	maxBackoff = time.Second
)

// NewBackoff returns the backoff between attempts at a request.
func NewBackoff() *retry.Backoff { return retry.NewBackoff(minBackoff, maxBackoff) }

// Client sends requests to etcd. It is safe for concurrent use.
//
// It uses the KV of etcd's client, although raw gRPC calls would take less CPU time. A program that wraps the KV, as
// package namespace does, would otherwise write other keys than it reads.
type Client struct {
	Limits Limits

	// Starvation returns an error while the process is starved of CPU, which then explains timeouts. Set it before the
	// first request.
	Starvation func() error

	// RequestLimit ends a request that has not succeeded for this long, as if its context had expired. A deadline for a
	// whole call would also end one that is only long. 0 means no limit. Set it before the first request.
	RequestLimit time.Duration

	etcd    *clientv3.Client
	keys    clientv3.KV
	log     *zap.Logger
	latency atomic.Int64 // of the latest response, in nanoseconds

	// Requests that keep failing; see warnIfFailing.
	mu          sync.Mutex
	lastWarning time.Time // about failing requests
	failure     error     // from the latest request that has been failing for warnInterval
	failedAt    time.Time
}

// NewClient returns a client that sends its requests through etcd.
func NewClient(etcd *clientv3.Client, log *zap.Logger) *Client {
	c := &Client{etcd: etcd, keys: etcd, log: log, Starvation: func() error { return nil }}

	// etcd's client would authenticate again for each attempt whose token is rejected, and etcd completes every such
	// request even after it has timed out. On this connection, only one request authenticates at a time.
	if etcdrpc.HasPassword(etcd) {
		c.keys = etcdrpc.KV(etcd, etcdrpc.ConnectionOf(etcd))
	}

	c.latency.Store(int64(initialLatency))
	c.Limits.ops.Store(DefaultMaxOps)
	c.Limits.bytes.Store(DefaultMaxBytes)

	return c
}

// Commit sends a linearizable transaction until etcd applies it, etcd rejects it permanently, or ctx is canceled. In
// the last case, the error wraps ctx's cause and the latest failure. If a copy may have been applied, the error also
// wraps [tenure.ErrOutcomeUnknown].
func (c *Client) Commit(ctx context.Context, compares []clientv3.Cmp, then, otherwise []clientv3.Op) (Result, error) {
	if len(then)+len(otherwise) == 0 && len(compares) > 0 {
		// etcd treats a transaction without operations as serializable: an etcd node answers it from its local state,
		// even if it is cut off from the others. A read in either branch makes it linearizable.
		otherwise = []clientv3.Op{clientv3.OpGet(string(compares[0].KeyBytes()), clientv3.WithCountOnly())}
	}

	// A copy that times out may have been applied, or may be applied later. Only some errors rule that out.
	repeated := false
	extraTimeout := time.Duration(countOps(then)) * timeoutPerOp
	response, err := retryWithTimeout(ctx, c, extraTimeout, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		response, err := c.keys.Txn(ctx).If(compares...).Then(then...).Else(otherwise...).Commit()
		if err != nil && !etcdrpc.NotApplied(err) {
			repeated = true
		}

		return response, err //nolint:wrapcheck // Retry classifies it.
	})
	if err != nil {
		err = UnknownIf(repeated, err)
		return Result{Repeated: repeated, Err: err}, err
	}

	return Result{
		Outcome:  Outcome{Succeeded: response.Succeeded, Responses: response.Responses},
		Revision: response.Header.Revision,
		Repeated: repeated,
	}, nil
}

// UnknownIf wraps err with [tenure.ErrOutcomeUnknown] if unknown is true. It returns nil if err is nil.
func UnknownIf(unknown bool, err error) error {
	if unknown && err != nil && !errors.Is(err, tenure.ErrOutcomeUnknown) {
		return fmt.Errorf("%w: %w", tenure.ErrOutcomeUnknown, err)
	}

	return err
}

// Get reads keys with a linearizable read.
func (c *Client) Get(ctx context.Context, key string, options ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	return Retry(ctx, c, func(ctx context.Context) (*clientv3.GetResponse, error) {
		return c.keys.Get(ctx, key, options...)
	})
}

// Record reads the record at key with a linearizable read. It returns nil if there is none.
func (c *Client) Record(ctx context.Context, key string) (*mvccpb.KeyValue, error) {
	response, err := c.Get(ctx, key)
	if err != nil || len(response.Kvs) == 0 {
		return nil, err
	}

	return response.Kvs[0], nil
}

// Grant grants a lease. If a response is lost, it grants another one, and the first one expires.
func (c *Client) Grant(ctx context.Context, seconds int64) (clientv3.LeaseID, error) {
	granted, err := Retry(ctx, c, func(ctx context.Context) (*clientv3.LeaseGrantResponse, error) {
		return c.etcd.Grant(ctx, seconds)
	})
	if err != nil {
		return clientv3.NoLease, err
	}

	return granted.ID, nil
}

// Retry sends a request until it succeeds, it fails with an error that is not transient, or ctx is canceled.
func Retry[T any](ctx context.Context, c *Client, request func(context.Context) (T, error)) (T, error) {
	return retryWithTimeout(ctx, c, 0, request)
}

// retryWithTimeout is like Retry, but adds extraTimeout to the timeout of the first attempt.
func retryWithTimeout[T any](
	ctx context.Context, c *Client, extraTimeout time.Duration, request func(context.Context) (T, error),
) (T, error) {
	var zero T
	if ctx.Err() != nil {
		return zero, context.Cause(ctx)
	}

	if c.RequestLimit > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, c.RequestLimit)

		defer cancel()
	}

	ctx = etcdrpc.WithoutMetadata(ctx)
	wait := NewBackoff()
	first := time.Now()
	timeout := min(c.timeout()+extraTimeout, MaxAttemptTimeout)

	var last error
	for {
		response, err := attempt(ctx, c, timeout, request)
		if err == nil && time.Since(first) >= warnInterval {
			c.recovered()
		}

		if err == nil || errors.Is(err, errClientClosed) {
			return response, err
		}

		err = etcdrpc.Classify(err)
		if ctx.Err() == nil && !etcdrpc.IsTransient(err) {
			return zero, err
		}

		err = starvation.Explain(err, c.Starvation)

		// If etcd is out of space and ctx is canceled during an attempt, that attempt fails with the context's error.
		// It must not replace what etcd has responded before.
		isInterrupted := ctx.Err() != nil && errors.Is(err, ctx.Err())
		if last == nil || !isInterrupted {
			last = err
		}

		if !isInterrupted {
			c.warnIfFailing(time.Since(first), err)
		}

		if wait.Wait(ctx) != nil {
			return zero, fmt.Errorf("%w (last failure: %w)", context.Cause(ctx), last)
		}

		timeout = min(timeout+timeout/2, MaxAttemptTimeout)
	}
}

// timeout returns the timeout of the first attempt at a request.
func (c *Client) timeout() time.Duration {
	return min(max(MinAttemptTimeout, latencyFactor*c.Latency()), MaxAttemptTimeout)
}

var errClientClosed = errors.New("the etcd client is closed")

// attempt sends a request once.
func attempt[T any](
	ctx context.Context, c *Client, timeout time.Duration, request func(context.Context) (T, error),
) (response T, err error) {
	// If the program has closed the etcd client, no attempt can succeed, so the caller must not keep waiting.
	if conn := c.etcd.ActiveConnection(); conn != nil && conn.GetState() == connectivity.Shutdown {
		return response, errClientClosed
	}

	began := time.Now()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	response, err = request(noDeadline{Context: ctx})
	if err == nil {
		c.latency.Store(int64(time.Since(began)))
	}

	return response, err
}

// Latency returns the duration of the latest successful attempt.
func (c *Client) Latency() time.Duration { return time.Duration(c.latency.Load()) }

// AssumeSlow gives attempts the longest timeout until the next response.
func (c *Client) AssumeSlow() { c.latency.Store(int64(MaxAttemptTimeout)) }

// noDeadline hides a context's deadline from gRPC, which would send it to etcd. The timer that etcd starts for it costs
// 1 to 2 % of a single write. etcd does not need the deadline, because the client cancels the requests that it
// abandons.
type noDeadline struct{ context.Context }

// Deadline implements [context.Context].
func (noDeadline) Deadline() (deadline time.Time, ok bool) { return time.Time{}, false }

// warnInterval is how long requests must fail before the client logs a warning, and the minimum time between warnings.
const warnInterval = 5 * time.Second

// warnIfFailing logs that requests are failing. This may be the only clue to why claims and checkpoints are stalled,
// because an etcd that is out of space still renews leases.
func (c *Client) warnIfFailing(failing time.Duration, err error) {
	if failing < warnInterval {
		return
	}

	c.mu.Lock()
	c.failure = err
	c.failedAt = time.Now()
	due := time.Since(c.lastWarning) >= warnInterval
	if due {
		c.lastWarning = time.Now()
	}

	c.mu.Unlock()

	if due {
		c.log.Warn("requests to etcd fail (will retry)", zap.Duration("for", failing), zap.Error(err))
	}
}

// recovered clears the failure when a request that had been failing succeeds. Other requests prove nothing: an etcd
// that is out of space still serves reads.
func (c *Client) recovered() {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.failure = nil
}

// Err returns the error of requests that have been failing for several seconds, or nil. A request is retried until it
// succeeds or is abandoned, so an error that is older than the longest attempt is ignored.
func (c *Client) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()

	if time.Since(c.failedAt) > MaxAttemptTimeout+maxBackoff {
		return nil
	}

	return c.failure
}
