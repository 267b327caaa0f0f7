//go:build integration

package clients

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/internal/tenuretest"
	"github.com/tenure-go/tenure/internal/testkit"
	"github.com/tenure-go/tenure/internal/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/testkit/storetest"
)

// forEachPackage runs a test with each package.
func forEachPackage(t *testing.T, test func(t *testing.T, program string, arguments ...string)) {
	t.Helper()
	for name, of := range map[string]struct {
		program   func(*testing.T) string
		arguments []string
	}{
		"javascript":     {javascript, []string{"bridge.mjs"}},
		"python":         {python, []string{"bridge.py", "sync"}},
		"python asyncio": {python, []string{"bridge.py", "aio"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, of.program(t), of.arguments...)
		})
	}
}

// The stores of each package pass the conformance tests.
func TestConformance(t *testing.T) {
	t.Parallel()
	forEachPackage(t, func(t *testing.T, program string, arguments ...string) {
		cluster := etcdtest.StartCluster(t, 1)
		b := startBridge(t, tenuretest.Command(t), program, arguments...)
		timeout := 60 // s; a thousand claims are slow on a busy machine
		if arguments[0] == "bridge.mjs" {
			timeout *= 1000 // ms
		}
		open := func(t *testing.T) storetest.CheckpointStore {
			// On a busy machine, a shorter lease may expire.
			return b.open(t, map[string]any{
				"endpoints": cluster.Endpoints(), "timeout": timeout, "args": []string{"--ttl", "30s"},
			})
		}
		storetest.Run(t, open, storetest.Capabilities{
			Adapted:        true,
			TimeOfSighting: true,
			Etcd:           cluster.Client(t),
		})
	})
}

// Clients share a running service through a socket and through TLS.
func TestAddress_SocketAndTLS(t *testing.T) {
	t.Parallel()
	endpoints := strings.Join(etcdtest.Start(t).Endpoints(), ",")
	program, folder := tenuretest.Command(t), t.TempDir()
	_, err := transport.SelfCert(zap.NewNop(), folder, []string{"127.0.0.1:0"}, 1)
	require.NoError(t, err)
	cert, token := filepath.Join(folder, "cert.pem"), filepath.Join(folder, "token")
	tokens := filepath.Join(folder, "tokens")
	require.NoError(t, os.WriteFile(token, []byte("0123456789abcdef0123\n"), 0o600))
	require.NoError(t, os.WriteFile(tokens, []byte("clients 0123456789abcdef0123\n"), 0o600))
	address, socket := etcdtest.FreeAddress(t), "unix:"+filepath.Join(folder, "socket")
	for _, arguments := range [][]string{
		{"--listen", socket},
		{"--listen", address, "--tls-cert", cert, "--tls-key", filepath.Join(folder, "key.pem"), "--token-file", tokens},
	} {
		service := testkit.Command(program, append([]string{"serve", "--endpoints", endpoints}, arguments...)...)
		service.Stderr = t.Output()
		require.NoError(t, service.Start())
		t.Cleanup(func() {
			require.NoError(t, service.Process.Signal(syscall.SIGTERM))
			require.NoError(t, service.Wait())
		})
	}
	forEachPackage(t, func(t *testing.T, program string, arguments ...string) {
		b := startBridge(t, "no program", program, arguments...)
		near := b.open(t, map[string]any{"address": " " + socket + "\n"}) // as from a file
		far := b.open(t, map[string]any{"address": address, "ca": cert, "token_file": token})
		group := tenure.NewGroup("hub", testkit.UniqueName(t))
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		claims := []tenure.Ownership{{Group: group, PartitionID: "0", OwnerID: "near"}}
		won, err := near.ClaimOwnership(ctx, claims)
		require.NoError(t, err)
		require.Len(t, won, 1)
		listed, err := far.ListOwnership(ctx, group)
		require.NoError(t, err)
		require.Equal(t, won[0].ETag, listed[0].ETag)
		_, err = b.open(t, map[string]any{"address": address, "ca": cert}).ListOwnership(ctx, group)
		require.ErrorContains(t, err, "unauthenticated")
	})
}

// The stores reject abstract sockets, on which any local user could listen. The error does not reveal a secret that was
// passed as the address.
func TestAddress_RejectedIfInvalid(t *testing.T) {
	t.Parallel()
	forEachPackage(t, func(t *testing.T, program string, arguments ...string) {
		b := startBridge(t, "no program", program, arguments...)
		for _, address := range []string{"unix:", "unix:@clients", "unix:\x00clients", "SharedAccessKey=b3Blbi1zZXNhbWU="} {
			_, err := b.open(t, map[string]any{"address": address}).ListOwnership(t.Context(), tenure.NewGroup("hub", "x"))
			require.ErrorContains(t, err, "the address must be HOST:PORT, or unix:PATH with the path of a file")
			require.NotContains(t, err.Error(), "b3Blbi1zZXNhbWU=")
		}
	})
}
