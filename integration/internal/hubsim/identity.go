package hubsim

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Identity is a source of tokens for the real credentials of package azidentity, in another process.
type Identity struct {
	// Env holds the variables that make DefaultAzureCredential use it.
	Env []string

	// Requests returns how many tokens it has issued. Each is valid for an hour.
	Requests func() int
}

// ManagedIdentity serves tokens as Azure App Service does, until the test ends.
func ManagedIdentity(tb testing.TB) Identity {
	tb.Helper()

	var requests atomic.Int64
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)

		_ = json.NewEncoder(w).Encode(map[string]string{ //nolint:errchkjson // The client may be gone.
			"access_token": "token",
			"token_type":   "Bearer",
			"resource":     r.URL.Query().Get("resource"),
			"expires_on":   strconv.FormatInt(time.Now().Add(time.Hour).Unix(), 10),
		})
	}))
	tb.Cleanup(server.Close)

	return Identity{
		Env: []string{
			"AZURE_TOKEN_CREDENTIALS=ManagedIdentityCredential", "IDENTITY_ENDPOINT=" + server.URL, "IDENTITY_HEADER=header",
		},
		Requests: func() int { return int(requests.Load()) },
	}
}

// AzureCLI installs a stand-in for the program az, as after "az login".
func AzureCLI(tb testing.TB) Identity {
	tb.Helper()

	// Each run appends one byte to a file.
	const script = `#!/bin/sh
echo >>"$0.runs"
echo '{"accessToken": "token", "expires_on": %d}'
`

	program := filepath.Join(tb.TempDir(), "az")
	text := fmt.Appendf(nil, script, time.Now().Add(time.Hour).Unix())
	require.NoError(tb, os.WriteFile(program, text, 0o700)) //nolint:gosec // It must be executable.

	return Identity{
		Env: []string{
			"AZURE_TOKEN_CREDENTIALS=AzureCLICredential", "PATH=" + filepath.Dir(program) + ":" + os.Getenv("PATH"),
		},
		Requests: func() int {
			// The file is missing until the first run.
			runs, _ := os.ReadFile(program + ".runs")
			return len(runs)
		},
	}
}
