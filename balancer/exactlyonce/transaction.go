package exactlyonce

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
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

// transact calls f in a transaction whose first statement is guard, and commits if f returns nil. f is called only if
// the guard has succeeded. waiting limits the wait for a connection, and ctx everything after it.
func (db *Database[Tx]) transact(
	ctx, waiting context.Context, guard statement, f func(conn connection[Tx], tx Tx) error,
) (result outcome, err error) {
	conn, err := db.driver.connect(waiting)
	if err != nil {
		return rolledBack, connectionFailed(fmt.Errorf("get a connection: %w", err))
	}

	defer func() { conn.release(causeOf(err) == byConnection) }()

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

	err = f(conn, tx)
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
		// The function is at fault, but nothing proves that the transaction was rolled back.
		return unknown, err
	case isFromPostgres:
		return unknown, fmt.Errorf("commit: %w", err)
	default:
		// Postgres has not responded, and may have committed.
		return unknown, connectionFailed(fmt.Errorf("commit: %w", err))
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
		return fmt.Errorf("%w (%w)", err, failure)
	case errors.Is(failure, errEnded):
		return fmt.Errorf("%w (after that: %w)", failure, err)
	default:
		return connectionFailed(fmt.Errorf("%w (roll back: %w)", err, failure))
	}
}
