package e2e

import (
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cli/rootcmd"
)

// No command with --dry-run writes to etcd or a container, grants a lease, or creates the folder of --dev. For links to
// Event Hubs, see TestForce_RequiredToStealLinks in integration/eventhubs.
func TestCommands_DryRunHasNoEffect(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.put("/tenure/v1/local/orders/stopped/checkpoint/0", `{"sequence_number":7,"offset":70}`)
	file := filepath.Join(t.TempDir(), "export")
	require.NoError(t, os.WriteFile(file, []byte(`{"group":"local/orders/billing","partition":"0","sequence_number":1}`),
		0o600))
	container := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet {
			t.Errorf("%s %s", r.Method, r.URL)
		}
		_, _ = w.Write([]byte(`<EnumerationResults><Blobs/><NextMarker/></EnumerationResults>`))
	}))
	defer container.Close()
	arguments := map[string][]string{
		"checkpoint reset":    {"orders/billing", "0", "3", "--force", "--to", "earliest"},
		"checkpoint delete":   {"orders/billing", "0", "3", "--force"},
		"checkpoint import":   {"orders/billing", file, "--force", "--no-offset"},
		"checkpoint export":   {"orders/stopped", container.URL + "/account/checkpoints?sig=s", "--names", "lowercase"},
		"checkpoint truncate": {"orders/stopped", "0", "--after", "3", "--no-offset"},
		"group delete":        {"orders/stopped"},
	}
	state := func() (revision int64, leases int) {
		all, err := s.client.Leases(t.Context())
		require.NoError(t, err)
		found, err := s.client.Get(t.Context(), "/")
		require.NoError(t, err)
		return found.Header.Revision, len(all.Leases)
	}
	revision, leases := state()
	for _, of := range commandsOf(rootcmd.New(&cli.App{Lookup: os.LookupEnv})) {
		if of.Flags().Lookup("dry-run") == nil {
			continue
		}
		name := strings.TrimPrefix(of.CommandPath(), "tenure ")
		require.Contains(t, arguments, name, "add the command to this test")
		args := append(append(strings.Fields(name), "--dry-run"), arguments[name]...)
		s.command(args...).require(t, exitOK)
		revisionNow, leasesNow := state()
		require.Equal(t, revision, revisionNow, name)
		require.Equal(t, leases, leasesNow, name)

		dev := filepath.Join(t.TempDir(), "dev")
		command(t, nil, append(args, "--dev", "--dev-dir", dev)...).require(t, exitUsage, "--dry-run does not create one")
		require.NoDirExists(t, dev)
		delete(arguments, name)
	}
	require.Empty(t, arguments)
}
