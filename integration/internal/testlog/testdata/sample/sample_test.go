// Package sample has tests that are skipped in different ways.
package sample

import "testing"

func TestPasses(*testing.T) {}

func TestSkippedInOneRun(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow")
	}
}

func TestSkippedForTwoReasons(t *testing.T) {
	if testing.Short() {
		t.Skip("too slow")
	}

	t.Log("took 3 s")
	t.Skip("the machine is overloaded")
}

func TestWithSubtest(t *testing.T) {
	t.Run("silent", func(t *testing.T) { t.SkipNow() })
}
