// Package upgrade tests that users can upgrade Tenure, and go back. It has only tests.
//
// The tests of frozen data load what earlier versions have stored, and continue from there. Each folder in
// testdata/frozen is the set of one commit, and never changes. After you have moved BASELINE in the Makefile, "make
// freeze" adds its set:
//
//	records.txt   all keys in etcd, one per line: ModRevision, lease ID or 0, key, value
//	exports/      the output of "tenure checkpoint export" for each group
//	journals/     what the handlers of each group had done by then
//	postgres.sql  the tables of package exactlyonce, and the handlers' effects
//
// The tests of mixed fleets run the baseline and this tree in one group. They need the tag "integration".
//
// Both kinds run the same user's program, package program, in separate processes. Only the test of Processors runs each
// version's examples/processor instead, on the simulated hub.
package upgrade
