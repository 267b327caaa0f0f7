// Package defects contains seeded defects: source edits that break a guarantee, to show that the tests would catch it.
// The edits are applied when a test is built, so production code needs no switches. TestDefects_Compile fails if an
// edit no longer matches the code, or no longer compiles. It needs the tag "integration", so that a refactoring in
// progress does not fail the default tests.
//
// That failure is intentional, because a change to the code may call for a different defect. The go command gets an
// edited file through -overlay, and an edited dependency through -modfile, so no file in the repository changes.
package defects
