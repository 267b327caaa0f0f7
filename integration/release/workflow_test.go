package release

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func readWorkflow(t *testing.T) string {
	t.Helper()

	text, err := os.ReadFile("../../.github/workflows/release.yml")
	require.NoError(t, err)

	return string(text)
}

// An action's owner can move its tags, and could then sign a release.
func TestWorkflow_PinsActionsByCommit(t *testing.T) {
	t.Parallel()

	actions := regexp.MustCompile(`uses: ([^.].*)`).FindAllStringSubmatch(readWorkflow(t), -1)
	require.NotEmpty(t, actions)

	for _, action := range actions {
		assert.Regexp(t, `@[0-9a-f]{40} # v\d`, action[1])
	}
}

func TestWorkflow_RunsNoTestWhileItCanWrite(t *testing.T) {
	t.Parallel()

	others, release, found := strings.Cut(readWorkflow(t), "\n  release:\n")
	require.True(t, found)

	require.NotContains(t, others, ": write")
	require.Contains(t, release, "needs: [test, snapshot]")
	require.Equal(t, []string{"run: make release"}, regexp.MustCompile(`run: .*`).FindAllString(release, -1))
}
