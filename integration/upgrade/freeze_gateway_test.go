//go:build integration

package upgrade

import (
	"encoding/base64"
	"net"
	"strings"

	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/child"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// freezeGateway leaves the baseline's Blob gateway running, after a client has sent it the requests of an SDK.
func freezeGateway(c *cluster) {
	t := c.t
	f := c.newFleet("example.servicebus.windows.net/orders/gateway")

	key := base64.StdEncoding.EncodeToString([]byte(strings.Repeat("for a test only.", 4)))
	f.replaceFile("key", key)
	address := etcdtest.FreeAddress(t)

	serve := testkit.Command(earlier.command(t), "serve", "--start", "earliest",
		"--blob-listen", address, "--account-key-file", f.path("key"))
	serve.Env = c.environment()
	serve.Stderr = t.Output()

	gateway, err := child.Start("gateway", serve)
	require.NoError(t, err)
	t.Cleanup(gateway.Kill)

	f.await("the gateway listens", func() bool {
		connection, err := net.Dial("tcp", address)
		return err == nil && connection.Close() == nil
	})

	credential, err := azblob.NewSharedKeyCredential("tenure", key)
	require.NoError(t, err)

	client, err := azblob.NewClientWithSharedKeyCredential("http://"+address+"/tenure", credential, nil)
	require.NoError(t, err)

	upload := func(name string, metadata map[string]*string) {
		options := &azblob.UploadBufferOptions{Metadata: metadata}
		_, err := client.UploadBuffer(t.Context(), "checkpoints", f.group+"/"+name, nil, options)
		require.NoError(t, err)
	}

	// The client claims partition 0, and also writes a checkpoint of partition 1 without a claim.
	upload("ownership/0", map[string]*string{"ownerid": new("processor-1")})
	upload("checkpoint/0", map[string]*string{"sequencenumber": new("41"), "offset": new("4100")})
	upload("checkpoint/1", map[string]*string{"sequencenumber": new("7"), "offset": new("700")})
	f.awaitRecords("control/container", 1)

	// It only claims partition 2, which keeps the first checkpoint that the gateway stores.
	upload("ownership/2", map[string]*string{"ownerid": new("processor-1")})
	f.awaitRecords("checkpoint/", 3)
}
