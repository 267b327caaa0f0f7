// Package varying has tests that do more with -tags integration.
package varying

import (
	"testing"
	"testing/synctest"

	"github.com/tenure-go/tenure/integration/testkit"
)

func TestSameWithTag(t *testing.T) {
	t.Run("subtest", func(*testing.T) {})
}

func TestTrials(t *testing.T) { testkit.Trials(t, 8) }

func TestAsksInSubtest(t *testing.T) {
	t.Run("subtest", func(t *testing.T) {
		t.Parallel()
		testkit.Integration(t)
	})
}

func TestAsksInBubble(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { testkit.Integration(t) })
}
