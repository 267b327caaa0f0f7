//go:build !integration

package testkit

// Tagged reports whether the tests were built with -tags integration. If that changes what a test checks, it must call
// [Integration] instead.
const Tagged = false
