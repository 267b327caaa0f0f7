// Package testenv decides which tests run. `go test ./...` takes a few minutes and needs only Go. Continuous
// integration runs all tests, and sets the environment variable [CI] for that. Tests that -run names always run.
package testenv

import (
	"flag"
	"fmt"
	"os"
	"runtime"
	"strconv"
	"sync"
	"testing"
)

// CI is the environment variable that `make ci` sets.
const CI = "TENURE_CI"

const runFlag = "test.run"

// InCI reports whether this is continuous integration, where no test may be missing.
func InCI() bool { return os.Getenv(CI) != "" }

// Long reports whether long tests run too: in continuous integration, and if -run names tests. The flags must have been
// parsed.
func Long() bool { return long() }

// long looks at the flag once, because RunOnly changes it.
var long = sync.OnceValue(func() bool { return InCI() || flag.Lookup(runFlag).Value.String() != "" })

// SkipUnlessLong skips a test that takes long, unless such tests run.
func SkipUnlessLong(tb testing.TB) {
	tb.Helper()
	if !Long() {
		tb.Skip("make ci runs this test, which takes long")
	}
}

// Trials returns how many of n trials a test runs: all, but only a quarter under the race detector, which makes
// each take ten times as long. `go test ./...` runs all of them without it.
func Trials(n int) int {
	if UnderRace {
		return n / 4
	}
	return n
}

// SkipUnderRace leaves a test to the run without the race detector. The detector makes etcd so slow that the times that
// the test is about mean nothing.
func SkipUnderRace(tb testing.TB) {
	tb.Helper()
	if UnderRace {
		tb.Skip("make ci also runs this test without the race detector")
	}
}

// RunOnly makes `go test ./...` run only the tests of a package that match a regular expression, or none if it is "". A
// package whose other tests take long, or need more than Go, calls it in TestMain.
func RunOnly(tests string) {
	flag.Parse()
	if Long() {
		return
	}
	if err := flag.Set(runFlag, "^("+tests+")$"); err != nil {
		panic(fmt.Sprintf("testenv: select tests: %v", err))
	}
}

// RunManyAtOnce runs four parallel tests for each processor, unless the command line has -parallel. A package whose
// tests wait most of the time calls it in TestMain.
func RunManyAtOnce() {
	const perProcessor = 4
	RunAtOnce(perProcessor * runtime.GOMAXPROCS(0))
}

// RunAtOnce runs n parallel tests, unless the command line has -parallel, or an earlier call has set it.
func RunAtOnce(n int) {
	const name = "test.parallel"
	flag.Parse()
	given := false
	flag.Visit(func(f *flag.Flag) { given = given || f.Name == name })
	if given {
		return
	}
	if err := flag.Set(name, strconv.Itoa(n)); err != nil {
		panic(fmt.Sprintf("testenv: set %s: %v", name, err))
	}
}

// SkipWithout skips a test because the machine lacks something. In continuous integration the test fails instead.
func SkipWithout(tb testing.TB, what any) {
	tb.Helper()
	if InCI() {
		tb.Fatal(what)
	}
	tb.Skip(what)
}
