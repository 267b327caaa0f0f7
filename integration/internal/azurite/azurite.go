// Package azurite runs Azurite, the emulator of Azure Storage, for tests. It keeps blobs in memory.
package azurite

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/node"
	"github.com/tenure-go/tenure/integration/testkit"
)

// Account and Key are Azurite's fixed credentials.
const (
	Account = "devstoreaccount1"
	Key     = "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw=="
)

// Server is a running Azurite.
type Server struct {
	// Node is the path of the node binary. Clients is the directory in which Azurite and the JavaScript clients are
	// installed.
	Node, Clients string

	address string
}

// Start runs Azurite until the test ends. It fails the test if the machine has no suitable Node.
func Start(tb testing.TB) *Server {
	tb.Helper()
	s := &Server{Clients: clients()}
	var err error
	if s.Node, err = node.Find(); err == nil {
		err = node.Install(s.Clients)
	}
	require.NoError(tb, err)

	// Azurite takes seconds to start. If we chose a free port for it, another test could get the same one meanwhile.
	command := testkit.Command(s.Node, "node_modules/azurite/dist/src/blob/main.js", "--inMemoryPersistence", "--silent",
		"--skipApiVersionCheck", "--disableTelemetry", "--blobHost", "127.0.0.1", "--blobPort", "0")
	command.Dir = s.Clients

	output, err := os.Create(filepath.Join(tb.TempDir(), "azurite.log"))
	require.NoError(tb, err)
	defer func() { require.NoError(tb, output.Close()) }()

	command.Stdout = output
	command.Stderr = output
	require.NoError(tb, command.Start())
	tb.Cleanup(func() {
		_ = command.Process.Kill()
		_ = command.Wait() // fails because of the signal
	})

	require.EventuallyWithT(tb, func(c *assert.CollectT) {
		printed, err := os.ReadFile(output.Name())
		require.NoError(c, err)

		match := listening.FindSubmatch(printed)
		require.NotNil(c, match, "Azurite does not listen: %s", printed)
		s.address = string(match[1])
	}, 5*time.Minute, 50*time.Millisecond) // On a busy machine, its start has taken over a minute.

	return s
}

var listening = regexp.MustCompile(`listens on http://(\S+)\n`)

// ConnectionString returns the connection string of the storage account.
func (s *Server) ConnectionString() string {
	return fmt.Sprintf("DefaultEndpointsProtocol=http;AccountName=%s;AccountKey=%s;BlobEndpoint=http://%s/%s;",
		Account, Key, s.address, Account)
}

// clients returns the path of integration/blobs/clients.
func clients() string {
	_, file, _, _ := runtime.Caller(0)
	return filepath.Join(filepath.Dir(file), "..", "..", "blobs", "clients")
}
