package testkit

import (
	"flag"
	"fmt"
	"runtime"
	"strconv"
	"testing"
)

// VariesWithTag is the key of the attribute that [Integration] gives a test.
const VariesWithTag = "varies-with-tag"

// Integration reports whether the tests were built with -tags integration. It also marks the test in the output of
// go test, because .ci/steps runs a default test again with the tag only if that makes a difference.
func Integration(tb testing.TB) bool {
	tb.Helper()
	tb.Attr(VariesWithTag, "integration")
	return Tagged
}

// SkipUnlessIntegration skips a test that is slow or needs more than Go, unless it was built with -tags integration.
func SkipUnlessIntegration(tb testing.TB) {
	tb.Helper()
	if !Integration(tb) {
		tb.Skip("needs -tags integration")
	}
}

// SkipIfShort skips a test whose subject runs in other processes. What remains with -short runs in this process, where
// the race detector can watch it.
func SkipIfShort(tb testing.TB) {
	tb.Helper()
	if testing.Short() {
		tb.Skip("starts processes")
	}
}

// SkipUnderRace skips a test whose time limits an embedded etcd cannot meet under the race detector.
func SkipUnderRace(tb testing.TB) {
	tb.Helper()
	if UnderRace {
		tb.Skip("the race detector makes etcd too slow for this test")
	}
}

// Trials returns how many of n random trials a test runs: all with -tags integration, and a quarter by default or with
// -short.
func Trials(tb testing.TB, n int) int {
	tb.Helper()
	if !Integration(tb) || testing.Short() {
		return max(1, n/4)
	}
	return n
}

// RaiseParallelism raises the default of -parallel to four tests per CPU, or two under the race detector. A package
// whose tests mostly wait for leases or processes calls it in TestMain. An explicit -parallel takes precedence.
func RaiseParallelism() {
	const name = "test.parallel"
	flag.Parse()
	given := false
	flag.Visit(func(f *flag.Flag) { given = given || f.Name == name })
	if given {
		return
	}
	perCPU := 4
	if UnderRace {
		perCPU = 2
	}
	if err := flag.Set(name, strconv.Itoa(perCPU*runtime.GOMAXPROCS(0))); err != nil {
		panic(fmt.Sprintf("testkit: set %s: %v", name, err))
	}
}
