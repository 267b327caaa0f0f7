package exactlyonce

import (
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"errors"
	"fmt"
	"net"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/driver/stall"
	"github.com/tenure-go/tenure/internal/retry"
)

// cause is the class of an error. All but byFunction are transient. docs/exactly-once/errors.md has the table.
type cause int

const (
	// byFunction: the function has failed, or Postgres has rejected its values. The error counts unless it has a class.
	byFunction cause = iota
	// byEnvironment: a timeout or a network error. An immediate retry could outlast the drain timeout.
	byEnvironment
	// byDatabase: the statement is not at fault, and an immediate retry may succeed.
	byDatabase
	// byLostConnection: like byDatabase, but the connection worked when the transaction began, and is now unusable. The
	// function may have caused that, so it says nothing about the pool's other connections.
	byLostConnection
	// byConnection: the connection is stale, and the pool's other connections may be too.
	byConnection
)

// allowsImmediateRetry reports whether this package retries the error itself, without a backoff.
func (c cause) allowsImmediateRetry() bool { return c >= byDatabase }

// discardsConnection reports whether the pool must not reuse the transaction's connection.
func (c cause) discardsConnection() bool { return c >= byLostConnection }

// classified classifies err as transient for package consumer or job, unless the function is at fault. A delay that the
// function has requested is kept.
func classified(by cause, err error) error {
	if by == byFunction {
		return err
	}

	_, delay := retry.ClassOf(err)
	return tenure.RetryAfter(delay, err)
}

// statedError is an error whose cause this package knows, whatever the wrapped error looks like.
type statedError struct {
	error

	by cause
}

func (e *statedError) Unwrap() error { return e.error }

// connectionLost states that the connection was lost during the transaction.
func connectionLost(err error) error { return &statedError{error: err, by: byLostConnection} }

// connectionFailed states that the pool has provided a connection that does not work, or none.
func connectionFailed(err error) error { return &statedError{error: err, by: byConnection} }

// recordFailed states that err comes from this package's own work on the record, so the function is not at fault.
// Otherwise a problem with the record would count as an attempt, and good events would be skipped.
func recordFailed(purpose string, err error) error {
	return &statedError{error: fmt.Errorf("%s: %w", purpose, err), by: max(byDatabase, causeOf(err))}
}

// causeOf classifies an error without regard to other state. A class set by the function takes precedence, unless the
// connection is unusable.
//
// The errors of other events prove nothing. The same SQLSTATE for two events may come from a migration, but two rows
// that violate the same constraint are common too, and would stall their partition.
func causeOf(err error) cause {
	if stated, ok := errors.AsType[*statedError](err); ok {
		return stated.by
	}

	by := byFunction
	switch code := codeOf(err); {
	case isAbortedCopy(err):
		// Its code is that of a timeout, but the function's row is at fault.
	case isOnSoundConnection(err):
		by = causeOfCode(code[:2])
	case code != "":
		by = causeOfCode(code)
	case isTimeout(err), isConnectionError(err):
		by = byEnvironment
	}

	if class, _ := retry.ClassOf(err); class != retry.Counted && by != byConnection {
		return byFunction
	}

	return by
}

// causeInJob is [causeOf] for the step of a job, where a syntax error, a missing column and a stall count too. A
// consumer must wait for the migration or the fix, or it would skip good events. A failed part loses nothing, and a job
// that retries forever never tells its operator.
//
// A missing table, schema or privilege stays transient, because a restore causes these too.
func causeInJob(err error) cause {
	_, isStated := errors.AsType[*statedError](err)
	code := codeOf(err)
	isMistakeInSQL := code == syntaxError || code == undefinedColumn
	if !isStated && (isMistakeInSQL || errors.Is(err, stall.ErrStalled)) {
		return byFunction
	}

	return causeOf(err)
}

// causeOfCode classifies an SQLSTATE, by the code or else by its first two characters. Unlisted codes are transient, so
// that a new kind of error skips no events.
//
// See https://www.postgresql.org/docs/current/errcodes-appendix.html.
func causeOfCode(code string) cause {
	switch code {
	case "25006", // read-only transaction: the server was the primary when the connection was opened
		noStatement, statementExists, // a pooler has switched the server connection
		"0A000",          // "cached plan must not change result type", once per connection after a migration
		"08P01", "22P03": // malformed binary data: pgx's CopyFrom has cached a column's type from before a migration
		return byConnection
	case queryCanceled: // statement timeout, which a migration's lock causes too
		return byEnvironment
	case inFailedTransaction:
		// The function has ignored an error.
		return byFunction
	}

	switch code[:min(2, len(code))] {
	case "20", "21", "22", "23", // case not found, cardinality, data (an invalid date, a long text), constraints
		"27", "44", // triggered data change, check option of a view
		"2F", "38", "39", "P0", // raised by functions and triggers
		"54": // program limits, such as a value that is too large for an index
		return byFunction
	}

	// Among them are 08, 28, 3D, 57 and 58 (connections, authentication, shutdowns, disks), 40 and 55 (deadlocks and
	// locks), 53 and 25P03 (resources, idle transactions), and 42 and 3F: the next migration may add the table, column or
	// privilege.
	return byDatabase
}

const (
	inFailedTransaction = "25P02"
	syntaxError         = "42601"
	undefinedColumn     = "42703"
	queryCanceled       = "57014"
)

// isAbortedCopy reports whether pgx aborted a COPY because it could not get or encode a row. Postgres responds with the
// SQLSTATE of a statement timeout, but from a different routine.
func isAbortedCopy(err error) bool {
	response, ok := errors.AsType[*pgconn.PgError](err)
	return ok && response.Code == queryCanceled && response.Routine == "CopyGetData"
}

// isOnSoundConnection reports whether an error only shares its SQLSTATE with that of a stale connection. Postgres also
// uses these two for values, such as NaN in place of an integer, or a network with bits beyond its mask.
func isOnSoundConnection(err error) bool {
	response, ok := errors.AsType[*pgconn.PgError](err)
	if !ok {
		return false
	}

	return (response.Code == "0A000" && response.Routine != "RevalidateCachedQuery") ||
		(response.Code == "22P03" && !strings.Contains(response.Where, "COPY"))
}

// codeOf returns the SQLSTATE of an error, or "". Postgres drivers have this method in common.
func codeOf(err error) string {
	if coded, ok := errors.AsType[interface {
		error
		SQLState() string
	}](err); ok {
		return coded.SQLState()
	}

	return ""
}

// isOwnDeadline reports whether a function has failed because of StallLimit, or of a deadline that it has set. Drivers
// close the connection to interrupt a statement. Some, such as lib/pq, first have Postgres cancel it.
//
// A timeout of the network does not match: that is an outage, even if the function marks all its errors as permanent.
func isOwnDeadline(err error) bool {
	return errors.Is(err, stall.ErrStalled) || errors.Is(err, context.DeadlineExceeded) || codeOf(err) == queryCanceled
}

func isTimeout(err error) bool {
	timed, ok := errors.AsType[interface {
		error
		Timeout() bool
	}](err)

	return (ok && timed.Timeout()) || errors.Is(err, context.DeadlineExceeded)
}

// isConnectionError does not match io.ErrUnexpectedEOF, which decoders also return for a truncated event.
func isConnectionError(err error) bool {
	_, isNetwork := errors.AsType[*net.OpError](err)
	_, isConnect := errors.AsType[*pgconn.ConnectError](err)
	return isNetwork || isConnect ||
		errors.Is(err, pgconn.ErrConnClosed) || errors.Is(err, sqldriver.ErrBadConn) || errors.Is(err, sql.ErrConnDone)
}
