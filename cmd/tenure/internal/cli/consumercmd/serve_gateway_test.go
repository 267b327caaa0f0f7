package consumercmd

import (
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/cmd/tenure/internal/serve"
)

func TestServe_ProgramEnvironment(t *testing.T) {
	t.Parallel()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	f := gatewayFlags{variables: []string{"STORAGE"}, listener: listener, key: []byte("key")}
	defer f.close()
	storage := "STORAGE=" + serve.BlobConnectionString(listener.Addr().String(), f.key)
	require.Equal(t, []string{"A=1", "NO_PROXY=.svc,127.0.0.1", "no_proxy=.svc,127.0.0.1", storage},
		f.environment([]string{"STORAGE=azure", "A=1", "no_proxy=.svc", "TENURE_PASSWORD=secret"}))
	require.Equal(t, []string{"NO_PROXY=*", "no_proxy=*", storage}, f.environment([]string{"NO_PROXY=*"}))
	require.Equal(t, []string{"NO_PROXY=127.0.0.1", "no_proxy=127.0.0.1", storage}, f.environment(nil))
}
