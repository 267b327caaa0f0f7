package transfer

import (
	"errors"
	"net/url"
	"testing"

	"github.com/stretchr/testify/require"
)

// The SAS token in a container's URL gives access to the container.
func TestContainer_ErrorsOmitSASToken(t *testing.T) {
	t.Parallel()
	const address = "http://127.0.0.1:1/checkpoints?sv=1&sig=c2VjcmV0"
	c, err := OpenContainer(address, "")
	require.NoError(t, err)
	err = c.explain(t.Context(), &url.Error{Op: "Get", URL: address, Err: errors.New("nothing listens there")})
	require.ErrorContains(t, err, "http://127.0.0.1:1/checkpoints cannot be used: nothing listens there")
	require.NotContains(t, err.Error(), "c2VjcmV0")
}

// Other users of the machine see the arguments of commands, so the SAS token can be in the environment.
func TestContainer_SASTokenFromConnectionString(t *testing.T) {
	t.Parallel()
	const connection = "BlobEndpoint=http://127.0.0.1:1/;SharedAccessSignature=sv=1&sig=c2VjcmV0"
	c, err := OpenContainer("http://127.0.0.1:1/checkpoints", connection)
	require.NoError(t, err)
	require.Equal(t, "http://127.0.0.1:1/checkpoints?sv=1&sig=c2VjcmV0", c.client.URL())
	_, err = OpenContainer("http://127.0.0.1:2/checkpoints", connection)
	require.EqualError(t, err,
		"AZURE_STORAGE_CONNECTION_STRING is for http://127.0.0.1:1/checkpoints, not for http://127.0.0.1:2/checkpoints")
}
