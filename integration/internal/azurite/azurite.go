// Package azurite runs Azurite, the emulator of Azure Storage, for tests. It keeps blobs in memory.
package azurite

import (
	"bytes"
	"fmt"
	"net"
	"path/filepath"
	"runtime"
	"testing"
	"time"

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
	listener, err := net.Listen("tcp", "127.0.0.1:0") // a free port
	require.NoError(tb, err)
	s.address = listener.Addr().String()
	host, port, err := net.SplitHostPort(s.address)
	require.NoError(tb, err)
	require.NoError(tb, listener.Close())
	command := testkit.Command(s.Node, "node_modules/azurite/dist/src/blob/main.js", "--inMemoryPersistence", "--silent",
		"--skipApiVersionCheck", "--disableTelemetry", "--blobHost", host, "--blobPort", port)
	command.Dir = s.Clients
	var output bytes.Buffer
	command.Stdout, command.Stderr = &output, &output
	require.NoError(tb, command.Start())
	tb.Cleanup(func() {
		_ = command.Process.Kill()
		_ = command.Wait() // fails because of the signal
	})
	require.Eventually(tb, func() bool {
		connection, err := net.Dial("tcp", s.address)
		if err == nil {
			_ = connection.Close()
		}
		return err == nil
	}, time.Minute, 50*time.Millisecond, "Azurite does not listen: %s", &output)
	return s
}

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
