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
// others, as frequent restarts repair every stuck member.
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
// A known failure is a condition in code, because a seed means something else after any change. It ends a run only if
// the model cannot follow it, or frequent ones would hide rare ones. A new kind of input finds more defects than
// further seeds do.
package simulation
