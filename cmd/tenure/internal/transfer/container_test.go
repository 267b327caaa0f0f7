package transfer

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
)

// The SAS token in a container's URL gives access to the container.
func TestContainer_ErrorsOmitSASToken(t *testing.T) {
	t.Parallel()
	const address = "http://127.0.0.1:1/checkpoints?sv=1&sig=c2VjcmV0"
	c, err := OpenContainer(address, "", nil)
	require.NoError(t, err)
	err = c.explain(t.Context(), &url.Error{Op: "Get", URL: address, Err: errors.New("nothing listens there")})
	require.ErrorContains(t, err, "http://127.0.0.1:1/checkpoints cannot be used: nothing listens there")
	require.NotContains(t, err.Error(), "c2VjcmV0")
}

// An upgrade of the SDK must not lock out servers that do not know its version of the API yet.
func TestContainer_PinsAPIVersion(t *testing.T) {
	t.Parallel()

	versions := make(chan []string, 1)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		versions <- r.Header.Values("X-Ms-Version")
		w.WriteHeader(http.StatusForbidden)
	}))
	defer server.Close()

	c, err := OpenContainer(server.URL+"/checkpoints?sv=1&sig=c2VjcmV0", "", nil)
	require.NoError(t, err)

	_, err = c.Read(t.Context(), tenure.NewGroup("orders", "billing"))
	require.Error(t, err)
	require.Equal(t, []string{apiVersion}, <-versions)
}

// Other users of the machine see the arguments of commands, so the SAS token can be in the environment.
func TestContainer_SASTokenFromConnectionString(t *testing.T) {
	t.Parallel()
	const connection = "BlobEndpoint=http://127.0.0.1:1/;SharedAccessSignature=sv=1&sig=c2VjcmV0"
	c, err := OpenContainer("http://127.0.0.1:1/checkpoints", connection, nil)
	require.NoError(t, err)
	require.Equal(t, "http://127.0.0.1:1/checkpoints?sv=1&sig=c2VjcmV0", c.client.URL())
	_, err = OpenContainer("http://127.0.0.1:2/checkpoints", connection, nil)
	require.EqualError(t, err,
		"AZURE_STORAGE_CONNECTION_STRING is for http://127.0.0.1:1/checkpoints, not for http://127.0.0.1:2/checkpoints")
}

// The names come from etcd. Nothing listens at the address, so only an error from before the first request names them.
func TestContainer_WritesNoBlobOutsideItsGroup(t *testing.T) {
	t.Parallel()
	c, err := OpenContainer("http://127.0.0.1:1/checkpoints?sv=1&sig=c2VjcmV0", "", nil)
	require.NoError(t, err)

	group := tenure.Group{Namespace: "ns.servicebus.windows.net", Stream: "orders", Name: "billing"}
	for _, id := range []string{"a/b", `a\b`, ".."} {
		err := c.Write(t.Context(), group, []tenure.Checkpoint{{PartitionID: "0"}, {PartitionID: id}})
		require.ErrorContains(t, err, "cannot be part of a blob's name")
	}

	group.Namespace = "a/b"
	require.ErrorContains(t, c.Write(t.Context(), group, nil), `"a/b" cannot be part of a blob's name`)
}

// An account with a hierarchical namespace lists each directory as an empty blob.
func TestContainer_IgnoresDirectories(t *testing.T) {
	t.Parallel()

	group := tenure.Group{Namespace: "ns.servicebus.windows.net", Stream: "orders", Name: "billing"}
	blob := func(name, metadata string) string {
		return fmt.Sprintf("<Blob><Name>%v/%s</Name><Properties><Last-Modified>Mon, 04 Jan 2027 12:00:00 GMT"+
			"</Last-Modified></Properties><Metadata>%s</Metadata></Blob>", group, name, metadata)
	}

	// Partition 0 has a checkpoint, and partition 1 only a blob in the legacy layout.
	blobs := blob("1", "") +
		blob("checkpoint", "<hdi_isfolder>true</hdi_isfolder>") +
		blob("checkpoint/0", "<offset>4096</offset><sequencenumber>7</sequencenumber>") +
		blob("ownership", "<Hdi_isfolder>true</Hdi_isfolder>")

	storage := httptest.NewServer(http.HandlerFunc(func(response http.ResponseWriter, _ *http.Request) {
		_, _ = fmt.Fprint(response, "<EnumerationResults><Blobs>"+blobs+"</Blobs><NextMarker /></EnumerationResults>")
	}))
	defer storage.Close()

	c, err := OpenContainer(storage.URL+"/checkpoints?sig=x", "", nil)
	require.NoError(t, err)

	found, err := c.list(t.Context(), group)
	require.NoError(t, err)
	require.Equal(t, []string{"1"}, found.Legacy)
	require.Len(t, found.Checkpoints, 1)
	require.EqualValues(t, 7, found.Checkpoints["0"].Position.SequenceNumber())
}
