// Package defects contains seeded defects: source edits that break a guarantee, to show that the tests would catch it.
// The edits are applied when a test is built, so production code needs no switches. TestDefectsFitTheCode fails if an
// edit no longer matches the code.
package defects
