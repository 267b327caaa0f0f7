package exactlyonce

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"time"

	"github.com/tenure-go/tenure/internal/driver/stall"
	"github.com/tenure-go/tenure/internal/retry"
)

// outcome is what an epoch knows about its record after a transaction.
type outcome int

const (
	committed  outcome = iota
	rolledBack         // or never sent

	// unknown ends the epoch. The connection was closed while the transaction may have been open, or the record was not
	// as the epoch expected. Only a takeover can make sure that the transaction is over, and read what it has left.
	unknown
)

// transactionFunc is the body of a transaction. ctx has the transaction's deadline.
type transactionFunc[Tx any] func(ctx context.Context, conn connection[Tx], tx Tx) error

// transact calls f in a transaction whose first statement is guard, and commits if f returns nil. f is called only if
// the guard has succeeded. waiting limits the wait for a connection, and ctx everything after it. So does limit,
// unless it is 0.
func (db *Database[Tx]) transact(
	ctx, waiting context.Context, limit time.Duration, guard statement, f transactionFunc[Tx],
) (result outcome, err error) {
	conn, err := db.driver.connect(waiting)
	if err != nil {
		return rolledBack, connectionFailed(fmt.Errorf("get a connection: %w", err))
	}

	// The context outlasts the release, or database/sql would keep a stale connection, see sqlConnection.isAbandoned.
	ctx, cancel := withLimit(ctx, limit, stall.ErrStalled)
	defer cancel()

	defer func() {
		conn.release(causeOf(err).discardsConnection())

		// The deadline may also have cut off BEGIN or COMMIT. But a COMMIT that has succeeded counts, however late.
		if err != nil {
			err = failIfLate(ctx, err)
		}
	}()

	// If the guard fails, the record is not as the epoch expects, or the connection is lost. Either ends the epoch.
	tx, err := conn.begin(ctx, guard)
	if err != nil {
		if lost := conn.rollback(ctx); lost != nil && !errors.Is(lost, errEnded) {
			err = connectionFailed(err)
		}

		return unknown, recordFailed("begin a transaction", err)
	}

	returned := false
	defer func() {
		if returned {
			return
		}

		// f is panicking, and the consumer or job will count that as an attempt. But if the connection is gone, the epoch
		// has to end, and the outage may be what made f panic. Only an error can report these.
		if failure := conn.rollback(ctx); failure != nil {
			result = unknown
			err = rollbackFailed(fmt.Errorf("panic: %v\n%s", recover(), debug.Stack()), failure)
		}
	}()

	err = f(ctx, conn, tx)
	returned = true

	if err == nil {
		return commit(ctx, conn)
	}

	if failure := conn.rollback(ctx); failure != nil {
		return unknown, rollbackFailed(err, failure)
	}

	return rolledBack, err
}

func commit[Tx any](ctx context.Context, conn connection[Tx]) (outcome, error) {
	err := conn.commit(ctx)
	isFromPostgres := codeOf(err) != ""

	switch {
	case err == nil:
		return committed, nil
	case errors.Is(err, errAborted):
		return rolledBack, err
	case isFromPostgres && causeOf(err) == byFunction: // such as a deferred constraint
		return rolledBack, err
	case errors.Is(err, errCommitRefused), errors.Is(err, errUnread), errors.Is(err, errEnded), isUnencodable(err):
		// The function is at fault, but nothing proves that the transaction was rolled back. So rows that it has left
		// open, or a batch that pgx cannot encode, cause a takeover, as a lost connection does.
		return unknown, err
	case isFromPostgres:
		return unknown, fmt.Errorf("commit: %w", err)
	default:
		// Postgres has not responded, and may have committed.
		return unknown, connectionLost(fmt.Errorf("commit: %w", err))
	}
}

// rollbackFailed returns the error of a call whose function has failed with err, and whose rollback with failure.
//
// Usually the connection is lost, and then the function is not to blame, whatever it has returned. But a function can
// also make its own connection unusable. If that were transient, a bad event would never be isolated or skipped.
func rollbackFailed(err, failure error) error {
	switch {
	case isUnencodable(err), isUnencodable(failure):
		// pgx has closed the connection because of the function's argument. If the batch was sent in a savepoint, only
		// err shows that.
		return err
	case errors.Is(failure, errUnread):
		return retry.WithClassOf(fmt.Errorf("%w (%w)", err, failure), err)
	case errors.Is(failure, errEnded):
		return fmt.Errorf("%w (after that: %w)", failure, err)
	case isOwnDeadline(err):
		return err
	default:
		return connectionLost(fmt.Errorf("%w (roll back: %w)", err, failure))
	}
}
