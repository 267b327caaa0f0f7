//go:build !integration

package testkit

// Integration reports whether the tests were built with -tags integration.
const Integration = false
