// Package testkit extends package testing: with golden files, build modes, commands, and measurements of time, memory
// and metrics. It imports no other package of this module, so that all of them can use it. Servers, fault injection
// and conformance suites are in the packages below it.
//
// It is for Tenure's own tests, and is not a supported API. Programs are tested with package
// [github.com/tenure-go/tenure/consumer/tenuretest].
package testkit
