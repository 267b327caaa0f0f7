// Package checker checks the recorded history of a group against Tenure's guarantees. Its inputs are etcd's history,
// which it reads without the code under test, and the reports of members and callers: the requests that they made and
// the responses that they received. All timestamps come from one clock.
//
// Each check has a name and returns the violations that it finds. [Stats] counts what the checks examined, because a
// check without data passes trivially.
package checker
