package defects

import "github.com/tenure-go/tenure/integration/internal/build"

// exactlyOnce returns defects of the effects in a database. Finding them needs Postgres.
func exactlyOnce() []Defect {
	const recorder = "balancer/exactlyonce"
	in := func(file, before, after string) []build.Edit {
		return []build.Edit{edit(recorder, file, before, after)}
	}
	return []Defect{
		{"A record does not name the stream, so events of a hub that was created again count as handled", in("events.go",
			`[]any{r.name, group, id, p.Stream(), begun.number`, `[]any{r.name, group, id, "", begun.number`,
		), Finder{recorder, "TestEachStreamHasItsOwnEvents"}},
		{"Events are skipped because a database cannot be reached", []build.Edit{
			edit("balancer/eventhubs", "delivery.go", `!errors.Is(err, balancer.ErrTransient)`, `true`),
		}, Finder{"balancer/eventhubs", "TestTransientFailuresSkipNoEvents"}},
		{"A lost connection to the database is the fault of the event", in("call.go",
			`return abandoned, byConnection,`, `return abandoned, by,`,
		), Finder{recorder, "TestLostConnections"}},
		{"Nobody ends the transaction of a paused process", in("call.go",
			`interval '5 s'`, `interval '1 day'`,
		), Finder{recorder, "TestAPausedTransactionEnds"}},
		{"A row of the record is added to a run that is being replaced", in("events.go",
			` for share returning id`, ` returning id`,
		), Finder{recorder, "TestReplacedRunsGetNoRows"}},
		{"After a failover, a process still believes that its last commits are in the database", in("call.go",
			"return `pg_postmaster_start_time() = timestamptz", "return `pg_postmaster_start_time() >= timestamptz",
		), Finder{recorder, "TestTheRecordStaysTrueAfterLostCommits"}},
		{"Transactions have the default isolation level of the database", in("pgx.go",
			`pgx.TxOptions{IsoLevel: pgx.ReadCommitted}`, `pgx.TxOptions{}`,
		), Finder{recorder, "TestConcurrentCallsDoNotFail"}},
		{"A commit may be lost when Postgres crashes", in("events.go",
			`if !isDurable {`, `if false {`,
		), Finder{recorder, "TestCommitsAreDurable"}},
		{"A COMMIT without an answer counts as failed", in("events.go",
			`case replaced, unknown:`, `case replaced:`,
		), Finder{recorder, "TestLostCommits"}},
		{"A pool keeps its connections to the former primary", in("pgx.go",
			`	d.pool.Reset()`, ``,
		), Finder{recorder, "TestAPlannedSwitch"}},
		{"An event waits forever if Postgres refuses the function's first query", in("pgx.go",
			`if err != nil { // The caller does not close the rows.
		_ = results.Close()`, `if err != nil {`,
		), Finder{recorder, "TestTheFirstQueryIsRefused"}},
		{"A process whose calls all wait for a paused transaction cannot end it", in("call.go",
			`db.transact(ctx, statement{sql: `, `db.call(ctx, statement{sql: `,
		), Finder{recorder, "TestATransactionThatAllWaitFor"}},
		{"A pooler that loses statements is not noticed after a restart", in("database.go",
			`check_%d`+"`, rand.Int64())", `check_%d`+"`, 0*rand.Int64())",
		), Finder{recorder, "TestPgBouncer"}},
		{"The record is in the schema that a function has chosen", in("database.go",
			`":stream", db.stream, ":events", db.events,`, `":stream", "tenure_stream", ":events", "tenure_events",`,
		), Finder{recorder, "TestTheRecordIsInOneSchema"}},
		{"A second handler with the same name gets no events, without a word", in("events.go",
			`where s.owner <> excluded.owner or`, `where true or`,
		), Finder{recorder, "TestEachHandlerHasAName"}},
		{"A part that was interrupted is done", in("job.go",
			`if part.hasStopped() {`, `if false {`,
		), Finder{recorder, "TestOnlyCommittedPositionsCount"}},
	}
}
