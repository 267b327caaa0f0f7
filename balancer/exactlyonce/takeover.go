package exactlyonce

import (
	"context"
	"fmt"
)

// takeOver starts a run with a transaction in which f replaces the rows of the previous run. locks selects the xmax of
// the rows that the previous run's transactions may have locked. If they block the takeover, it terminates the ones
// whose process is paused or disconnected. Nothing else terminates transactions, so a function may otherwise pause
// between statements.
func (db *Database[Tx]) takeOver(
	ctx context.Context, locks string, args []any, f func(tx transaction[Tx]) error,
) (cause, error) {
	for waits := 1; ; waits++ {
		if ctx.Err() != nil { // Another process may own the partition, and must not be interrupted.
			return byDatabase, context.Cause(ctx)
		}
		outcome, by, err := db.transact(ctx, statement{sql: `select set_config('lock_timeout', '1s', true)`}, f)
		if outcome == committed {
			return byFunction, nil
		}
		if codeOf(err) != lockNotAvailable {
			return max(by, byDatabase), err
		}
		if waits == maxWaits { // Operators see the reason, and the next try waits again.
			return byDatabase, fmt.Errorf("a transaction of the previous owner has not ended: %w", err)
		}
		if err := db.driver.row(ctx, statement{terminateIdle + locks + ")", args}, new(int)); err != nil {
			return byDatabase, fmt.Errorf("terminate an idle transaction: %w", err)
		}
	}
}

const (
	lockNotAvailable = "55P03"
	maxWaits         = 10 // of a second each
)

// terminateIdle terminates transactions that lock the rows and have been idle for 5 s, found by the rows' xmax. It
// requires the same Postgres user, or the role pg_signal_backend.
const terminateIdle = `select count(pg_terminate_backend(a.pid))
	from pg_locks l join pg_stat_activity a on a.pid = l.pid
	where l.locktype = 'transactionid' and l.mode = 'ExclusiveLock' and l.granted
		and a.state like 'idle in transaction%' and a.state_change < clock_timestamp() - interval '5 s'
		and l.transactionid in (`
