// Package checker checks the records of a group against its guarantees. It reads etcd's history without the code under
// test, and the reports of members and callers: what they started, and which responses they got. One clock dates all
// records.
//
// Each check has a name and returns the violations that it finds. [Stats] counts what the checks had to examine,
// because a check without data finds nothing.
package checker
