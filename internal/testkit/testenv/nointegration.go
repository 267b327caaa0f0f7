//go:build !integration

package testenv

// Integration reports whether the tests were built with -tags integration.
const Integration = false
