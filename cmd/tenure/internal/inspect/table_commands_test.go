package inspect

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// onStaging returns how a line looks to an operator who has passed a prefix.
func onStaging(width int, text string) string {
	p := &Page{Width: width, Connection: []string{"--prefix", "/staging"}}
	p.Linef("%s", text)

	return p.String()
}

func TestLinef_CompletesEachCommandOfOwner(t *testing.T) {
	t.Parallel()

	const reason = "to repeat it, run: tenure checkpoint reset o/b 1 --to earliest. To skip it: tenure event skip o/b 1 5"

	require.Equal(t, 2, strings.Count(onStaging(200, reason), "--prefix /staging"))
	require.Equal(t, "to repeat it, run: tenure checkpoint reset o/b 1 --to earliest --prefix /staging. "+
		"To skip it: tenure event skip o/b 1 5 --prefix /staging\n", onStaging(0, reason))
}

func TestLinef_AddsNoFlagsToProse(t *testing.T) {
	t.Parallel()

	const failure = "employee 17: tenure must be positive. Ask Ann"

	require.NotContains(t, onStaging(200, failure), "--prefix")
	require.Equal(t, failure+"\n", onStaging(0, failure))
}

// An error may end with its command, and a screen then appends how long an exclusion lasts, or a second state.
func TestLinef_CompletesCommandBeforeOwnWords(t *testing.T) {
	t.Parallel()

	const failure = "run: tenure checkpoint reset o/b 1 --to sequence:9 --force"

	for _, own := range []string{" (for at least another 5m)", "; moving to bob"} {
		require.Equal(t, failure+" --prefix /staging"+own+"\n", onStaging(0, failure+own))
		require.Contains(t, onStaging(200, failure+own), "--force --prefix /staging\n"+strings.TrimLeft(own, "; "))
	}
}
