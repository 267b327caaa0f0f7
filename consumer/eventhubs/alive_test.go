package eventhubs

import (
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/internal/authfail"
	"github.com/tenure-go/tenure/internal/hubclient"
)

// unknownKeyError is how the SDK reports a query with a key that Event Hubs does not know.
type unknownKeyError struct{}

func (unknownKeyError) Error() string { return "rpc: failed, status code 401" }
func (unknownKeyError) RPCCode() int  { return http.StatusUnauthorized }

func TestAlive_FailsAfterFiveMinutesOfRejections(t *testing.T) {
	t.Parallel()

	const connectionString = "Endpoint=sb://shop.servicebus.windows.net/;SharedAccessKeyName=n;SharedAccessKey=b2xk"
	stream, err := FromConnectionString(connectionString, "orders", "billing", nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, stream.Close()) })

	synctest.Test(t, func(t *testing.T) {
		checker := stream.Source()
		refuse := func() {
			err := stream.client.Renew(t.Context(), stream.client.SDK(), "reading", unknownKeyError{})
			require.ErrorIs(t, err, hubclient.ErrUnauthorized)
		}

		refuse()
		require.NoError(t, checker.Alive(t.Context()))

		<-time.After(authfail.Limit)
		refuse()
		require.ErrorIs(t, checker.Alive(t.Context()), hubclient.ErrUnauthorized)
	})
}
