// Package simulation checks Tenure's features together. It runs fleets of consumers, jobs, plain handlers and callers
// of the store on a simulated etcd, in the virtual time of a synctest bubble. docs/simulation.md says how to run it and
// what to do with a failure.
//
// # What Tenure promises
//
// Each rule is a function, and a violation has the name of the function that found it.
//
//	rules_group_test.go       ownership, placement, health and shutdown, for all kinds of groups
//	rules_consumer_test.go    events, checkpoints, failures, skips and ledgers
//	rules_loop_test.go        acknowledgements
//	rules_job_test.go         parts, steps and attempts
//	rules_plain_test.go       trust, fences and linearizability
//	rules_processor_test.go   the four calls of the checkpoint store
//	excuses_test.go           the documented limits of these promises
//	known_test.go             where Tenure does not keep them yet
//
// # How it works
//
// A seed generates a scenario, which is plain data: options, and steps that each undo themselves or last forever. Each
// scenario enables only a few features and kinds of faults. That is swarm testing: a fault that is always present hides
// others, as frequent restarts repair every stuck member. A stored scenario keeps its meaning when the generator
// changes.
//
// The handlers are the oracle. Each call is compared with a model of what was published and what has become of it. The
// first violation ends the run.
//
//	scenario_test.go, generate_test.go   what a run consists of, and how a seed chooses it
//	world_test.go                        a run from its start to its end
//	process_test.go, group_test.go       the fleet, and its records in etcd
//	steps_test.go, fault_test.go         what happens to it
//	operator_test.go                     what operators do, through the functions that the command calls
//	verdict_test.go                      what rules are made of
//	consumer_test.go, loop_test.go,
//	job_test.go, plain_test.go,
//	processor_test.go                    the programs, and their models
//	broker_test.go, ledger_test.go       a consumer's source and its database
//	child_test.go, shrink_test.go,
//	simulation_test.go                   running, shrinking and replaying scenarios
//
// # Writing rules
//
// A rule uses only what a program or an owner was given, and what etcd has stored. One that copied private state would
// race with it, and raise false alarms. Rules that need such state, and states that a fleet rarely reaches, belong in
// the model test of one component, such as TestScheduler_RandomHistories.
//
// Record a fact where it happens, instead of deducing it from the scenario or from another fact. A claim belongs to the
// process that was granted its lease, and a retry takes as long as the failed call took. A deduction holds only for the
// ways to a state that its author has thought of, and operators, deploys and restores provide further ways.
//
// A known failure is a condition in code, because a seed means something else after any change. It ends a run only if
// the model cannot follow it, or frequent ones would hide rare ones. A new kind of input finds more defects than
// further seeds do.
//
// A rule is armed when its precondition holds. A long run fails if it never arms a rule, because that rule looks just
// like one that holds. In the summary, an excuse for a deadline counts each second in which it stops the clock.
//
// # What the rules leave out
//
// docs/simulation.md has the limits of the whole simulation. Single rules and scenarios have these:
//
//   - A batch is applied completely or not at all. No rule checks the delays that Poll's fetch requests, or which limit
//     is named when all keys wait. The tests of package consumer do.
//   - No deploy changes the kind of handler, and no rule checks the lag. A Loop starts from snapshots only in scenarios
//     without resets and truncations. Its ackWait is the stall limit, or an hour.
//   - RunToEnd has a deadline only once the stored checkpoints are at the end. No operator resets one beyond it, and no
//     rule checks the warning about partitions without an owner.
//   - etcd is restored only under consumers and processors, and not together with commands of operators, changes of its
//     leader, a lack of CPU, compactions, or losses in the broker or the ledger.
//   - etcd comes back empty at most once, after at least a TTL, and under a single group. Operators then only pause, no
//     process is suspended, and etcd, the broker and the ledger have no fault that changes their data. Destinations
//     forget their fencing tokens. For plain handlers, the history after the loss is not checked for linearizability,
//     for fenced checkpoints, or for missing events, but each owner must start at the checkpoint and continue in order.
//   - The simulated ledger never loses the response to a commit, and gets no error while it resumes, verifies or
//     forgets. The conformance test does not cover a job's ledger.
//   - No rule requires a pause after a truncation if the stream has no Lag of its own, because the broker cannot tell
//     which bounds are only for the lag. None requires that an empty poll is followed by a request for the bounds.
//   - Nothing checks the time of a handover to a process whose log has blocked, or the delay of a key while the broker
//     throttles or the key's event has failed in an earlier run. Attempts are no longer limited once a partition has
//     reached MaxConsecutiveSkips.
//   - In a job, a running part may move in any scenario with pins, resets or retries, and a part may count as done
//     after a restore of its ledger.
//   - Defects that need a window of milliseconds, or three steps in one partition, are rarely found. They have their
//     own tests.
//   - Watches do not go silent in scenarios with callers of the store.
package simulation
