package exactlyonce

import (
	"context"
	"errors"
	"io"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

// Pgx returns a [Database] for a pgx pool. It creates the record's tables if they do not exist, see [Schema].
//
// The pool needs at least 2 connections (pgxpool.Config.MaxConns). The transactions of all handlers always leave one
// connection free, even if Pgx is called several times with the same pool. A function may therefore use the pool
// directly, for one query at a time. A connection that the program holds permanently, such as for LISTEN, could take
// the free one, so open it outside the pool.
//
// Pgx returns an error if the server is unreachable, older than Postgres 14 or a standby, if the user lacks a
// privilege, or if a pooler such as PgBouncer loses prepared statements.
func Pgx(ctx context.Context, pool *pgxpool.Pool) (*Database[pgx.Tx], error) {
	return open(ctx, pgxDriver{pool})
}

type pgxDriver struct{ pool *pgxpool.Pool }

func (d pgxDriver) key() any         { return d.pool }
func (d pgxDriver) connections() int { return int(d.pool.Stat().MaxConns()) }

func (d pgxDriver) exec(ctx context.Context, sql string) error {
	_, err := d.pool.Exec(ctx, sql)
	return err
}

func (d pgxDriver) row(ctx context.Context, s statement, into ...any) error {
	return scanned(d.pool.QueryRow(ctx, s.sql, s.args...).Scan(into...))
}

func scanned(err error) error {
	if errors.Is(err, pgx.ErrNoRows) {
		return errNoRows
	}
	return err
}

func (d pgxDriver) reset() (left int) {
	d.pool.Reset()
	return 0
}

func (d pgxDriver) begin(_ context.Context, guard statement) (transaction[pgx.Tx], error) {
	return &pgxTx{pool: d.pool, guard: guard}, nil
}

// pgxTx is a transaction that pipelines BEGIN and the guard with the function's first statement. That saves a round
// trip compared with a plain transaction, which offsets the cost of the guard.
type pgxTx struct {
	pgx.Tx // nil until the first statement

	pool  *pgxpool.Pool
	guard statement
	rows  *notedRows // the latest

	guardFailed error // the error of BEGIN or the guard
	failed      error // the first error of any statement

	mu           sync.Mutex    // for disconnect
	conn         *pgxpool.Conn // nil unless the transaction holds a pool connection
	disconnected bool
}

var errDisconnected = errors.New("the function has not returned after its context was canceled")

// acquire returns a connection of the pool, which the transaction keeps until release or disconnect.
func (t *pgxTx) acquire(ctx context.Context) (*pgx.Conn, error) {
	conn, err := t.pool.Acquire(ctx)
	if err != nil {
		return nil, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.disconnected {
		conn.Release()
		return nil, errDisconnected
	}
	t.conn = conn
	return conn.Conn(), nil
}

// release returns the connection to the pool.
func (t *pgxTx) release() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.conn != nil {
		t.conn.Release()
		t.conn = nil
	}
}

// disconnect closes the socket, because the methods of a pgx connection are not safe for concurrent use.
func (t *pgxTx) disconnect() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.conn != nil {
		_ = t.conn.Hijack().PgConn().Conn().Close()
	}
	t.conn, t.disconnected = nil, true
}

func (t *pgxTx) tx() pgx.Tx                     { return t }
func (t *pgxTx) failures() (guard, first error) { return t.guardFailed, t.failed }

func (t *pgxTx) row(ctx context.Context, s statement, into ...any) error {
	return scanned(t.QueryRow(ctx, s.sql, s.args...).Scan(into...))
}

func (t *pgxTx) commit(ctx context.Context) error {
	err := t.Tx.Commit(ctx)
	if err == nil { // Otherwise rollback follows.
		t.release()
	}
	if errors.Is(err, pgx.ErrTxCommitRollback) || errors.Is(err, pgx.ErrTxClosed) { // Closed means it never began.
		return errAborted
	}
	return err
}

// rollbackTimeout bounds a rollback on a dead connection. Postgres rolls back when it detects the disconnect, or when
// the next run terminates the transaction.
const rollbackTimeout = 5 * time.Second

func (t *pgxTx) rollback(ctx context.Context, _ bool) error {
	if t.Tx == nil {
		return nil
	}
	defer t.release()
	ctx, stop := context.WithTimeout(context.WithoutCancel(ctx), rollbackTimeout)
	defer stop()
	if t.rows != nil { // Otherwise a function that fails while it reads rows would seem to have lost its connection.
		t.rows.Close()
	}
	conn := t.Tx.Conn()
	isLost := conn == nil || conn.IsClosed() // nil if the pool had none
	err := t.Tx.Rollback(ctx)
	switch {
	case isLost && isUnencodable(t.failed):
		return nil
	case isLost:
		return errors.New("the connection is lost")
	case errors.Is(err, pgx.ErrTxClosed):
		return nil
	}
	return err
}

// isUnencodable reports whether pgx could not encode an argument of a batch. It then closes the connection itself.
func isUnencodable(err error) bool {
	_, isEarly := errors.AsType[pgx.ErrPreprocessingBatch](err)
	return isEarly && codeOf(err) == "" && causeOf(err) == byFunction &&
		!errors.Is(err, io.ErrUnexpectedEOF) && !errors.Is(err, io.EOF) && !errors.Is(err, context.Canceled)
}

func (t *pgxTx) note(err error) error {
	if t.failed == nil {
		t.failed = err
	}
	return err
}

// send sends BEGIN, the guard and the function's first statements, and reads the guard's result. The caller reads the
// remaining results, and must close them even after an error.
func (t *pgxTx) send(ctx context.Context, first ...*pgx.QueuedQuery) (pgx.BatchResults, error) {
	b := &pgx.Batch{}
	b.BeginTx(pgx.TxOptions{IsoLevel: pgx.ReadCommitted})
	b.Queue(t.guard.sql, t.guard.args...)
	b.QueuedQueries = append(b.QueuedQueries, first...)
	var results pgx.BatchResults
	conn, err := t.acquire(ctx)
	if err != nil {
		results = pgx.FailedBatchResults(b, err)
	} else {
		results = conn.SendBatch(ctx, b)
	}
	t.Tx = results.Tx()
	_, err = results.Exec()
	if err == nil {
		var guarded pgconn.CommandTag
		// Postgres executes the rest of the batch in any case. It is rolled back.
		if guarded, err = results.Exec(); err == nil && guarded.RowsAffected() == 0 {
			err = errReplaced
		}
	}
	if err != nil {
		for _, query := range first {
			query.Fn = nil // Close would call it.
		}
		_ = results.Close() // The first error is the reason.
		// pgx prepares and encodes all statements before it executes the first one.
		if early, ok := errors.AsType[pgx.ErrPreprocessingBatch](err); !ok || early.SQL() == t.guard.sql {
			t.guardFailed = err
		}
	}
	return results, t.note(err)
}

// start begins the transaction without a statement from the function, unless it has already begun.
func (t *pgxTx) start(ctx context.Context) error {
	if t.Tx != nil {
		return t.replaced()
	}
	results, err := t.send(ctx)
	if err != nil {
		return err
	}
	return t.note(results.Close())
}

// replaced returns errReplaced again if the function has ignored it.
func (t *pgxTx) replaced() error {
	if errors.Is(t.failed, errReplaced) {
		return t.failed
	}
	return nil
}

// fits reports whether sql can be sent in a batch: it must be a single statement without pgx query options.
func fits(sql string, args []any) bool {
	if len(args) == 0 {
		return !strings.Contains(sql, ";")
	}
	switch args[0].(type) {
	case pgx.QueryExecMode, pgx.QueryResultFormats, pgx.QueryResultFormatsByOID:
		return false
	}
	return true
}

func (t *pgxTx) Exec(ctx context.Context, sql string, args ...any) (pgconn.CommandTag, error) {
	if t.Tx != nil || !fits(sql, args) {
		if err := t.start(ctx); err != nil {
			return pgconn.CommandTag{}, err
		}
		tag, err := t.Tx.Exec(ctx, sql, args...)
		return tag, t.note(err)
	}
	results, err := t.send(ctx, &pgx.QueuedQuery{SQL: sql, Arguments: args})
	if err != nil {
		return pgconn.CommandTag{}, err
	}
	tag, err := results.Exec()
	if closed := results.Close(); err == nil {
		err = closed
	}
	return tag, t.note(err)
}

func (t *pgxTx) Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error) {
	if t.Tx != nil || !fits(sql, args) {
		if err := t.start(ctx); err != nil {
			return &failedRows{err: err}, err
		}
		rows, err := t.Tx.Query(ctx, sql, args...)
		t.rows = &notedRows{Rows: rows, of: t}
		return t.rows, t.note(err)
	}
	results, err := t.send(ctx, &pgx.QueuedQuery{SQL: sql, Arguments: args})
	if err != nil {
		return &failedRows{err: err}, err
	}
	rows, err := results.Query()
	if err != nil { // The caller does not close the rows.
		_ = results.Close()
		return &failedRows{err: err}, t.note(err)
	}
	t.rows = &notedRows{Rows: rows, of: t, first: results}
	return t.rows, nil
}

func (t *pgxTx) QueryRow(ctx context.Context, sql string, args ...any) pgx.Row {
	rows, err := t.Query(ctx, sql, args...)
	return &notedRow{rows, err}
}

func (t *pgxTx) SendBatch(ctx context.Context, b *pgx.Batch) pgx.BatchResults {
	if t.Tx != nil {
		if err := t.replaced(); err != nil {
			return pgx.FailedBatchResults(b, err)
		}
		return &notedResults{t.Tx.SendBatch(ctx, b), t}
	}
	results, err := t.send(ctx, b.QueuedQueries...)
	if err != nil {
		return pgx.FailedBatchResults(b, err)
	}
	return &notedResults{results, t}
}

func (t *pgxTx) CopyFrom(
	ctx context.Context, table pgx.Identifier, columns []string, from pgx.CopyFromSource,
) (int64, error) {
	if err := t.start(ctx); err != nil {
		return 0, err
	}
	copied, err := t.Tx.CopyFrom(ctx, table, columns, from)
	return copied, t.note(err)
}

func (t *pgxTx) Begin(ctx context.Context) (pgx.Tx, error) {
	if err := t.start(ctx); err != nil {
		return nil, err
	}
	return t.Tx.Begin(ctx) // The function handles errors in a savepoint itself.
}

func (t *pgxTx) Prepare(ctx context.Context, name, sql string) (*pgconn.StatementDescription, error) {
	if err := t.start(ctx); err != nil {
		return nil, err
	}
	return t.Tx.Prepare(ctx, name, sql)
}

// Conn and LargeObjects have no context and no error. After a failed start, the transaction is closed.
func (t *pgxTx) Conn() *pgx.Conn {
	_ = t.start(context.Background())
	return t.Tx.Conn()
}

func (t *pgxTx) LargeObjects() pgx.LargeObjects {
	_ = t.start(context.Background())
	return t.Tx.LargeObjects()
}

var errEnds = errors.New("the function must not end the transaction: it is committed if the function returns nil")

// Commit and Rollback fail, because the handler ends the transaction.
func (t *pgxTx) Commit(context.Context) error   { return errEnds }
func (t *pgxTx) Rollback(context.Context) error { return errEnds }

// notedResults wraps the results of a batch to record the transaction's first error.
type notedResults struct {
	pgx.BatchResults

	of *pgxTx
}

func (r *notedResults) Exec() (pgconn.CommandTag, error) {
	tag, err := r.BatchResults.Exec()
	return tag, r.of.note(err)
}

func (r *notedResults) Close() error { return r.of.note(r.BatchResults.Close()) }
func (r *notedResults) Tx() pgx.Tx   { return nil }

// notedRows wraps the rows of a statement to record the transaction's first error.
type notedRows struct {
	pgx.Rows

	of     *pgxTx
	first  pgx.BatchResults // of the first statement, to close with the rows; otherwise nil
	closed error
}

func (r *notedRows) Close() {
	r.Rows.Close()
	if r.first != nil {
		r.closed, r.first = r.first.Close(), nil
	}
	_ = r.of.note(r.Err())
}

func (r *notedRows) Next() bool {
	if r.Rows.Next() {
		return true
	}
	r.Close()
	return false
}

func (r *notedRows) Err() error {
	if err := r.Rows.Err(); err != nil {
		return err
	}
	return r.closed
}

// notedRow is the first row of a statement.
type notedRow struct {
	rows pgx.Rows
	err  error
}

func (r *notedRow) Scan(into ...any) error {
	if r.err != nil {
		return r.err
	}
	defer r.rows.Close()
	if !r.rows.Next() {
		if err := r.rows.Err(); err != nil {
			return err
		}
		return pgx.ErrNoRows
	}
	if err := r.rows.Scan(into...); err != nil {
		return err
	}
	r.rows.Close()
	return r.rows.Err()
}

// failedRows are the rows of a statement that was not sent.
type failedRows struct {
	pgx.Rows

	err error
}

func (r *failedRows) Close()                        {}
func (r *failedRows) Err() error                    { return r.err }
func (r *failedRows) Next() bool                    { return false }
func (r *failedRows) Scan(...any) error             { return r.err }
func (r *failedRows) Values() ([]any, error)        { return nil, r.err }
func (r *failedRows) RawValues() [][]byte           { return nil }
func (r *failedRows) CommandTag() pgconn.CommandTag { return pgconn.CommandTag{} }
func (r *failedRows) Conn() *pgx.Conn               { return nil }

func (r *failedRows) FieldDescriptions() []pgconn.FieldDescription { return nil }

// checkPooler implements driver.
func (d pgxDriver) checkPooler(ctx context.Context) error {
	one, err := d.pool.Acquire(ctx)
	if err != nil {
		return err
	}
	defer one.Release()
	other, err := d.pool.Acquire(ctx)
	if err != nil {
		return err
	}
	defer other.Release()
	return checkPooler(
		func(query string) error { return one.QueryRow(ctx, query, 1).Scan(new(int)) },
		func(f func() error) error { return pgx.BeginFunc(ctx, other, func(pgx.Tx) error { return f() }) })
}
