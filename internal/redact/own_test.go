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

func TestEnvironment_KnownSecretDisablesNoPattern(t *testing.T) {
	t.Parallel()

	e := NewEnvironment([]string{"DB_SECRET=Server=a;User=b;Password=zzzzzzzz"})
	require.NotContains(t, e.Hide("Server=x;Password=fromVault9"), "fromVault9")
}

// Each encoder leaves other characters as they are.
func TestEnvironment_HidesAnyURLEncoding(t *testing.T) {
	t.Parallel()

	e := NewEnvironment([]string{"DB_PASSWORD=k7@Q!x#2(m,"})
	for _, encoded := range []string{"k7%40Q!x%232(m%2C", "k7%40Q%21x%232%28m,", "k7@Q!x%232(m%2c"} {
		require.Equal(t, "with *** here", e.Hide("with "+encoded+" here"))
	}
}

// Decoding would make the first secret too short, and would take the first two letters of the second.
func TestEnvironment_HidesSecretThatOnlyLooksEncoded(t *testing.T) {
	t.Parallel()

	e := NewEnvironment([]string{"A_PASSWORD=zy%41x", "B_PASSWORD=42qwerty"})
	require.Equal(t, "*** and %***", e.Hide("zy%41x and %42qwerty"))
}
