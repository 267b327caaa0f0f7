package hubclient

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/internal/authfail"
)

// unauthorized is the response of Event Hubs to a query with an unknown key.
type unauthorized struct{}

func (unauthorized) Error() string { return "rpc: failed, status code 401" }
func (unauthorized) RPCCode() int  { return 401 }

// A process whose key is rejected permanently does not stay healthy, and its error names the file to fix.
func TestClient_ReportsRejectedKey(t *testing.T) {
	t.Parallel()
	const namespace = "Endpoint=sb://ns.servicebus.windows.net/;SharedAccessKeyName=n;SharedAccessKey="
	file := filepath.Join(t.TempDir(), "connection-string")
	write := func(text string) {
		t.Helper()
		require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
	}
	write(namespace + "b2xk")
	client, err := NewClientFromFile(file, "orders", "billing", nil)
	require.NoError(t, err)
	synctest.Test(t, func(t *testing.T) {
		log := client.AuthFailures
		ctx := t.Context()
		for text, words := range map[string]string{
			namespace + "b2xk":                      "write a connection string with the Listen right",
			namespace + "b2xk;EntityPath=other":     "of another event hub",
			"Endpoint=sb://other/;SharedAccessKey=": "no valid connection string",
		} {
			write(text)
			err := client.Renew(ctx, client.SDK(), "reading", unauthorized{})
			require.ErrorIs(t, err, ErrUnauthorized)
			require.ErrorContains(t, err, file)
			require.ErrorContains(t, err, words)
			require.ErrorIs(t, err, unauthorized{})
			require.NotContains(t, err.Error(), "b2xk")
			<-time.After(authfail.Limit)
		}
		require.ErrorContains(t, log.Err(), file)
		require.NotContains(t, log.Err().Error(), unauthorized{}.Error(), "health checks are public")

		write(namespace + "bmV3")
		used := client.SDK()
		require.ErrorIs(t, client.Renew(ctx, used, "reading", unauthorized{}), ErrRenewed)
		require.NotSame(t, used, client.SDK())
		require.Equal(t, used.InstanceID(), client.InstanceID())
		require.NoError(t, log.Err())
	})
}
