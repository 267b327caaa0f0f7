//go:build integration && sdks

package clients

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/venv"
	"github.com/tenure-go/tenure/internal/testkit"
)

// The Python stores implement the SDK's abstract CheckpointStore classes with matching signatures, and a program that
// uses the installed package gets its mistakes reported.
func TestPython_PackageHasTypes(t *testing.T) {
	t.Parallel()
	mypy, err := venv.Install("mypy", "requirements-mypy.txt")
	require.NoError(t, err)
	cache := t.TempDir()
	// mypy reports no errors inside installed packages, so the source needs a separate run.
	for _, path := range []string{"typed.py", "../../clients/python/src"} {
		out, err := testkit.Command(mypy, "-m", "mypy", "--strict", "--python-executable", python(t), "--cache-dir", cache,
			path).CombinedOutput()
		require.NoError(t, err, "%s", out)
	}
}
