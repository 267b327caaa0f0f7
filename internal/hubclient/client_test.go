package hubclient

import (
	"io/fs"
	"testing"

	"github.com/stretchr/testify/require"
)

// connectionString is a valid connection string without a real key.
const connectionString = "Endpoint=sb://ns.servicebus.windows.net/;SharedAccessKeyName=n;SharedAccessKey=a2V5;" +
	"EntityPath=orders"

// Values from files and environment variables often end with a line break.
func TestClient_TrimsWhitespace(t *testing.T) {
	t.Parallel()
	client, err := NewClientFromConnectionString(" "+connectionString+"\n", "", "billing\n", nil)
	require.NoError(t, err)
	require.Equal(t, "ns.servicebus.windows.net/orders/billing", client.Group().String())
	require.NoError(t, client.Close(t.Context()))
	_, err = NewClientFromConnectionString(`"`+connectionString+`"`, "", "billing", nil)
	require.ErrorContains(t, err, "quotation marks")
}

// Errors never contain the key of a connection string that is malformed, or is passed instead of its file name.
func TestClient_OmitsKeysFromErrors(t *testing.T) {
	t.Parallel()
	const key = "b3Blbi1zZXNhbWU="
	broken := "Endpoint=sb://ns.servicebus.windows.net/ SharedAccessKeyName=n " + key + ";SharedAccessKey " + key
	_, err := NewClientFromConnectionString(broken, "orders", "billing", nil)
	require.ErrorContains(t, err, "SharedAccessKey=...")
	require.NotContains(t, err.Error(), key)
	_, err = NewClientFromFile(broken, "orders", "billing", nil)
	require.ErrorIs(t, err, fs.ErrNotExist)
	require.NotContains(t, err.Error(), key)
}
