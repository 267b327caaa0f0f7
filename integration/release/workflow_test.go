package release

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const workflow = ".github/workflows/release.yml"

// An action's owner can move its tags, and could then sign a release.
func TestWorkflow_PinsActionsByCommit(t *testing.T) {
	t.Parallel()

	actions := regexp.MustCompile(`uses: ([^.].*)`).FindAllStringSubmatch(readSource(t, workflow), -1)
	require.NotEmpty(t, actions)

	for _, action := range actions {
		assert.Regexp(t, `@[0-9a-f]{40} # v\d`, action[1])
	}
}

func TestWorkflow_RunsNoTestWhileItCanWrite(t *testing.T) {
	t.Parallel()

	others, release, found := strings.Cut(readSource(t, workflow), "\n  release:\n")
	require.True(t, found)

	require.NotContains(t, others, ": write")
	require.Contains(t, release, "needs: [test, snapshot]")
	require.Equal(t, []string{"run: make release"}, regexp.MustCompile(`run: .*`).FindAllString(release, -1))
}
