package exactlyonce

import (
	"context"
	"fmt"
)

// takeOver begins a run, in a transaction in which f replaces the rows of the previous run. locks selects the xmax of
// the rows that transactions of that run may have locked. If they keep it waiting, it terminates those whose process is
// paused or cut off. Nothing else terminates transactions, so a function may take its time between two statements.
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

// terminateIdle terminates the transactions that lock rows and have been idle for 5 s. It finds them by the rows' xmax.
// That needs the same Postgres user, or the role pg_signal_backend.
const terminateIdle = `select count(pg_terminate_backend(a.pid))
	from pg_locks l join pg_stat_activity a on a.pid = l.pid
	where l.locktype = 'transactionid' and l.mode = 'ExclusiveLock' and l.granted
		and a.state like 'idle in transaction%' and a.state_change < clock_timestamp() - interval '5 s'
		and l.transactionid in (`
