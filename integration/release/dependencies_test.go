package release

import (
	"os"
	"regexp"
	"testing"

	"github.com/coreos/go-semver/semver"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// readSource returns a file of the repository.
func readSource(t *testing.T, path string) string {
	t.Helper()

	text, err := os.ReadFile("../../" + path)
	require.NoError(t, err)

	return string(text)
}

// Programs that import exactlyonce, or copy the example, get at least this pgx.
func TestModules_RequirePgxWithoutKnownAdvisories(t *testing.T) {
	t.Parallel()

	fixed := semver.New("5.14.1")

	for _, path := range []string{"go.mod", "examples/kafka/go.mod", "integration/compare/go.mod"} {
		required := regexp.MustCompile(`jackc/pgx/v5 v(\S+)`).FindStringSubmatch(readSource(t, path))
		require.NotNil(t, required, path)
		assert.False(t, semver.New(required[1]).LessThan(*fixed), "%s requires pgx %s", path, required[1])
	}
}

// The command does not link every dependency of the libraries.
func TestVulnerabilities_ScansAllPackages(t *testing.T) {
	t.Parallel()

	require.Contains(t, readSource(t, "Makefile"), "go run $(GOVULNCHECK) -db $(VULNERABILITIES) ./...")
}
