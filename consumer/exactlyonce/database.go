package exactlyonce

import (
	"context"
	_ "embed" // for Schema
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"time"

	"github.com/tenure-go/tenure"
)

// Schema is the SQL statement that creates the record's tables if they do not exist. [Pgx] and [SQL] execute it. If the
// service's database user cannot create tables, execute it once as a user who can, for example with your other
// migrations. Its comments describe the tables and the privileges that the service needs. It fails if the tables
// exist in another version.
//
//go:embed schema.sql
var Schema string

// Database is a Postgres database that records which events and steps it has applied. Tx is the driver's transaction
// type.
//
// Create it with [Pgx] or [SQL]. Consumers and jobs can share one, or each create their own from the same pool.
type Database[Tx any] struct {
	driver          driverPool[Tx]
	serializedUntil atomic.Pointer[time.Time] // see isSerialized

	// The schema-qualified names of the tables, see findTables.
	identity, stream, events, forget, part string
}

// driverPool is a connection pool of any Postgres driver.
type driverPool[Tx any] interface {
	// connect waits for a connection of the pool.
	connect(ctx context.Context) (connection[Tx], error)

	// row and exec execute a statement in its own transaction. row scans the only row, and returns errNoRows if there
	// is none.
	row(ctx context.Context, s statement, into ...any) error
	exec(ctx context.Context, sql string) error

	// key returns the pointer to the pool, which is its key in budgets.
	key() any

	// connections returns the maximum number of connections of the pool, or 0 if it has no limit.
	connections() int

	// opened returns the number of connections that the pool has now, idle or in use.
	opened() int

	// checkPooler returns an error if prepared statements get lost between this process and Postgres.
	checkPooler(ctx context.Context) error
}

// connection is a connection of the pool, for one transaction.
type connection[Tx any] interface {
	// begin starts the transaction at READ COMMITTED, and returns the value to pass to the function. The first statement
	// is guard, which must change or return a row. Otherwise another epoch has replaced this one, and begin returns
	// errReplaced. After any error, the caller must roll back.
	begin(ctx context.Context, guard statement) (Tx, error)

	// row executes a statement in the transaction, like the driver's row.
	row(ctx context.Context, s statement, into ...any) error

	// commit returns errAborted or errCommitRefused if the transaction could only be rolled back.
	//
	// Both commit and rollback return errEnded if there is no transaction, and errUnread if the connection is busy.
	commit(ctx context.Context) error
	rollback(ctx context.Context) error

	// release returns the connection to the pool. If isStale is set, the pool must not reuse it.
	release(isStale bool)

	// disconnect closes the connection and frees its slot in the pool. It is the only method that may be called while
	// the function is running. The function's later statements fail.
	disconnect()
}

// statement is an SQL statement with its arguments.
type statement struct {
	sql  string
	args []any
}

var (
	errNoRows   = errors.New("no row")
	errReplaced = errors.New("the record was taken over by another process, or restored")
	errAborted  = errors.New("the function returned nil although one of its statements failed (return the error, or " +
		"execute the statement in a savepoint)")

	// errCommitRefused is errAborted from a driver whose error does not prove the rollback.
	errCommitRefused = errors.New("the driver refused to commit (if a statement fails, return its error, or execute " +
		"it in a savepoint)")

	errUnread = errors.New("the function has left rows or the results of a batch open: close them before returning")

	// errEnded is transient, because the program is at fault, and no event must be skipped for that.
	errEnded = tenure.Transient(errors.New("the function must not commit or roll back: its transaction is committed " +
		"if it returns nil"))
)

// open checks the pool, the server and the tables up front, because problems would otherwise surface late or never.
func open[Tx any](ctx context.Context, d driverPool[Tx]) (*Database[Tx], error) {
	db := &Database[Tx]{driver: d}
	if d.connections() == 1 {
		return nil, errors.New("exactlyonce: the pool is limited to 1 connection: allow 2 or more, or a transaction " +
			"could wait for the connection that it holds")
	}

	// checkPooler holds one connection while it waits for another, just like a call.
	release, err := db.reserve(ctx)
	if err != nil {
		return nil, fmt.Errorf("exactlyonce: wait for a connection of the pool: %w", err)
	}
	defer release()

	err = db.checkServer(ctx)
	if err == nil {
		err = db.findTables(ctx)
	}

	if err == nil {
		err = d.checkPooler(ctx)
	}

	if code := codeOf(err); code == noStatement || code == statementExists {
		return nil, fmt.Errorf("exactlyonce: a pooler such as PgBouncer loses prepared statements: use PgBouncer 1.21 or "+
			"later with max_prepared_statements, or add default_query_exec_mode=exec to the connection string of pgx: %w", err)
	}

	if err != nil {
		return nil, fmt.Errorf("exactlyonce: %w", err)
	}

	return db, nil
}

// A pooler in transaction mode may run each transaction on a different server connection. Prepared statements are then
// missing, or collide with another client's. This rarely shows with only one client at a time.
const (
	noStatement     = "26000" // invalid_sql_statement_name
	statementExists = "42P05" // duplicate_prepared_statement
)

// checkPooler returns an error if a statement prepared on one connection goes missing while another connection is in a
// transaction. execute runs a query on the first connection, and inTx calls f during a transaction on the second.
func checkPooler(execute func(query string) error, inTx func(f func() error) error) error {
	// If an earlier process has prepared the same statement on all server connections, it would not go missing. So each
	// check uses a unique one.
	query := fmt.Sprintf(`select cast($1 as int) as check_%d`, rand.Int64())
	if err := execute(query); err != nil {
		return err
	}

	return inTx(func() error { return execute(query) })
}

// minVersion is the first version of Postgres with multiranges.
const minVersion = 14

// checkServer returns an error unless the server is a primary of a supported version.
func (db *Database[Tx]) checkServer(ctx context.Context) error {
	var version int
	var isStandby bool
	server := statement{sql: `select cast(current_setting('server_version_num') as int) / 10000, pg_is_in_recovery()`}
	if err := db.driver.row(ctx, server, &version, &isStandby); err != nil {
		return fmt.Errorf("connect to the database: %w", err)
	}

	if version < minVersion {
		return fmt.Errorf("the server is Postgres %d, but %d or later is needed", version, minVersion)
	}

	if isStandby {
		return errors.New("the server is a read-only standby: connect to the primary, for example with " +
			"target_session_attrs=read-write")
	}

	return nil
}

// otherVersion is the SQLSTATE with which [Schema] rejects the tables of another version.
const otherVersion = "TN001"

// findTables locates the tables, and creates them if necessary.
//
// Later statements use schema-qualified names. Otherwise, if a function changed the search_path of its connection, the
// next transaction on that connection could find another record, and apply events again.
func (db *Database[Tx]) findTables(ctx context.Context) error {
	switch err := db.driver.exec(ctx, Schema); {
	case codeOf(err) == otherVersion:
		return fmt.Errorf("%w: run the release that has created them, or see "+
			"docs/exactly-once.md#the-version-of-the-tables", err)
	case err != nil:
		return fmt.Errorf("create the tables of the record (if this user cannot, execute exactlyonce.Schema as one who "+
			"can, and grant select, insert, update, delete on them): %w", err)
	}

	tables := []struct {
		qualified     *string
		name, columns string
	}{
		{qualified: &db.identity, name: "tenure_identity", columns: "id"},
		{qualified: &db.stream, name: "tenure_stream", columns: "id, consumer_group, partition, generation, epoch"},
		{qualified: &db.events, name: "tenure_events", columns: "id, stream_id, epoch, version, bucket, events"},
		{qualified: &db.forget, name: "tenure_forget", columns: "request"},
		{
			qualified: &db.part, name: "tenure_part",
			columns: "id, handler, consumer_group, part, epoch, steps, bucket, position, done",
		},
	}

	for _, table := range tables {
		qualified, err := db.findTable(ctx, table.name, table.columns)
		if err != nil {
			return err
		}

		*table.qualified = qualified
	}

	return nil
}

// findTable returns a table's schema-qualified name, after checking the user's privileges and the table's columns.
func (db *Database[Tx]) findTable(ctx context.Context, name, columns string) (string, error) {
	find := statement{
		sql: `select quote_ident(nspname), has_table_privilege(c.oid, 'select')
				and has_table_privilege(c.oid, 'insert') and has_table_privilege(c.oid, 'update')
				and has_table_privilege(c.oid, 'delete')
			from pg_class c join pg_namespace n on n.oid = relnamespace where c.oid = to_regclass($1)`,
		args: []any{name},
	}

	var schema string
	var hasPrivileges bool
	if err := db.driver.row(ctx, find, &schema, &hasPrivileges); err != nil {
		return "", fmt.Errorf("find the table %s: %w", name, err)
	}

	qualified := schema + "." + name
	if !hasPrivileges {
		return "", fmt.Errorf("missing privileges on the table %s: grant select, insert, update, delete on %[1]s", qualified)
	}

	if err := db.driver.exec(ctx, "select "+columns+" from "+qualified+" limit 0"); err != nil {
		return "", fmt.Errorf("check that the table %s has the columns of exactlyonce.Schema: %w", qualified, err)
	}

	return qualified, nil
}

// sql replaces :identity, :stream, :events, :forget and :part in text with the table names.
func (db *Database[Tx]) sql(text string) string {
	return strings.NewReplacer(
		":identity", db.identity, ":stream", db.stream, ":events", db.events, ":forget", db.forget, ":part", db.part,
	).Replace(text)
}
