package exactlyonce

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/driver/stall"
	"github.com/tenure-go/tenure/internal/retry"
)

// disconnectAfter is how long a function may keep its connection after its context is canceled.
//
// If the function respects its context, the driver uses that time to cancel the statement on the server. With an
// immediate disconnect, the statement would hold its locks until it has finished.
const disconnectAfter = time.Second

// call is [Database.transact] for a user function, which may need a second connection. Takeovers bypass the budget,
// because all calls may be waiting for a transaction that only the takeover can terminate.
func (db *Database[Tx]) call(
	ctx, waiting context.Context, limit time.Duration, guard statement, f transactionFunc[Tx],
) (outcome, error) {
	release, err := db.reserve(waiting)
	if err != nil {
		return rolledBack, recordFailed("wait for a connection", err)
	}
	defer release()

	return db.transact(ctx, waiting, limit, guard, func(ctx context.Context, conn connection[Tx], tx Tx) error {
		// If a function ignores its context and hangs, its transaction would keep its locks, and Close on a pgx pool would
		// wait for its connection. So it loses the connection, and its unit of the budget.
		stop := stall.After(ctx, disconnectAfter, func() {
			conn.disconnect()
			release()
		})
		defer stop()

		return f(ctx, conn, tx)
	})
}

// maxTries limits the immediate retries of a transaction. Later ones are left to the consumer or job, with backoff.
const maxTries = 3

// retry calls try until it succeeds, or until an immediate retry is pointless. It returns an error whose class
// follows from classify. Once ctx is canceled, it starts no further try, and a transient error wraps ctx's cause.
func (db *Database[Tx]) retry(
	ctx context.Context, log *zap.Logger, classify func(error) cause, try func() error,
) error {
	allowed := maxTries
	deadlocks := 0

	for tries := 1; ; tries++ {
		err := try()
		if err == nil {
			return nil
		}

		by := classify(err)
		if !by.allowsImmediateRetry() || needsDelay(err) {
			return classified(by, err)
		}

		if ctx.Err() != nil {
			return classified(by, fmt.Errorf("%w: %w", context.Cause(ctx), err))
		}

		if codeOf(err) == deadlockDetected {
			deadlocks++
			if deadlocks == maxDeadlocks {
				db.serialize(log, err)
			}
		}

		// After a server restart or a failover, all connections are stale. Each try discards one of them, so there is an
		// extra try for each. Resetting the pool would also close healthy ones, which the whole program shares.
		if by == byConnection && allowed == maxTries {
			allowed += db.driver.opened()
		}

		if tries >= allowed {
			return classified(by, err)
		}
	}
}

// needsDelay reports whether an error rules out an immediate retry, whatever its cause: the function has requested a
// delay, or the transaction has exceeded its deadline. Each retry of that one would cost as long, and a connection.
func needsDelay(err error) bool {
	_, delay := retry.ClassOf(err)
	return delay > 0 || errors.Is(err, stall.ErrStalled)
}

var errWaitedTooLong = errors.New("no transaction has succeeded within a minute, or StallLimit if that is longer")

// whileWaiting returns the context for everything that precedes a function: the takeover, and the wait for a
// connection. Besides ctx, the ledger's limit cancels it, and so does a drain, with the cause [driver.ErrStopped].
//
// A drain waits for the calls in progress. With 64 calls and 4 connections, 60 calls have not reached their function.
// If they counted as in progress, the drain would last as long as 16 calls in a row, and time out.
func whileWaiting(ctx context.Context, owner driver.LedgerOwner) (waiting context.Context, stop func()) {
	limited, release := withLimit(ctx, stall.LedgerLimit(owner.StallLimit), errWaitedTooLong)
	derived, cancel := context.WithCancelCause(limited)

	var watcher sync.WaitGroup
	watcher.Go(func() {
		select {
		case <-owner.Draining:
			cancel(driver.ErrStopped)
		case <-derived.Done():
		}
	})

	// A takeover relies on Err to report a lost ownership right after a pause.
	return stall.Checked(derived, ctx), func() {
		cancel(nil)
		release()
		watcher.Wait()
	}
}

// withLimit returns a context that is canceled with cause after limit, unless that is 0.
func withLimit(ctx context.Context, limit time.Duration, cause error) (context.Context, context.CancelFunc) {
	if limit == 0 {
		return ctx, func() {}
	}

	limited, cancel := context.WithTimeoutCause(ctx, limit, cause)
	return stall.Checked(limited, ctx), cancel
}

// failIfLate returns err, or the result of [stall.Late] if the transaction of ctx has exceeded its deadline.
func failIfLate(ctx context.Context, err error) error {
	if errors.Is(context.Cause(ctx), stall.ErrStalled) {
		return stall.Late(err)
	}

	return err
}
