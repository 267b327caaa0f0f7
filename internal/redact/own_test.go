package redact

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
)

// Members, consumers and jobs store errors through Short. A Go handler's error may quote the process's own password.
func TestShort_HidesSecretsOfThisProcess(t *testing.T) {
	t.Parallel()

	// Only the variables at the start count, so the test runs again in a child process.
	const password = "x7:Qp@sesame91k" //nolint:gosec // It is made up.
	if os.Getenv("DB_PASSWORD") != password {
		child := testkit.Command(os.Args[0], "-test.run", "^"+t.Name()+"$")
		child.Env = append(os.Environ(), "DB_PASSWORD="+password)

		output, err := child.CombinedOutput()
		require.NoError(t, err, "%s", output)
		return
	}

	require.Equal(t, "cannot use *** here", Short("cannot use "+password+" here", 100))
}
