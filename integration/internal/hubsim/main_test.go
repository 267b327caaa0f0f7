//go:build integration

package hubsim_test

import (
	"bufio"
	"context"
	"encoding/json"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit"
)

func TestMain(m *testing.M) {
	goleak.VerifyTestMain(m,
		// azeventhubs/v2 v2.0.2 leaves its token renewer behind when a link is refused.
		goleak.IgnoreTopFunction("github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2/internal."+
			"(*Namespace).startNegotiateClaimRenewer.func3"))
}

// TestServer_PassesJavaScriptTests runs the server's JavaScript tests, which cover selectors and requests that the SDK
// cannot make.
func TestServer_PassesJavaScriptTests(t *testing.T) {
	t.Parallel()
	hubsim.Start(t, hubsim.Options{}).Stop() // installs the packages
	cmd := testkit.CommandContext(testContext(t), "node", "--test")
	cmd.Dir = "../../hubsim"
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
}

// testContext expires before the test binary times out, so that a hanging test reports where it hangs.
func testContext(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	return ctx
}

// retry makes the SDK retry almost immediately instead of after seconds.
var retry = azeventhubs.RetryOptions{RetryDelay: 10 * time.Millisecond, MaxRetryDelay: 100 * time.Millisecond}

// noRetry makes the SDK return the first error.
var noRetry = azeventhubs.RetryOptions{MaxRetries: -1}

func newConsumer(
	t *testing.T, server *hubsim.Server, hub, group string, retry azeventhubs.RetryOptions,
) *azeventhubs.ConsumerClient {
	t.Helper()
	client, err := azeventhubs.NewConsumerClientFromConnectionString(server.ConnectionString(), hub, group,
		&azeventhubs.ConsumerClientOptions{RetryOptions: retry})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, client.Close(context.Background())) })
	return client
}

func newReceiver(
	t *testing.T, client *azeventhubs.ConsumerClient, partition string, options azeventhubs.PartitionClientOptions,
) *azeventhubs.PartitionClient {
	t.Helper()
	receiver, err := client.NewPartitionClient(partition, &options)
	require.NoError(t, err)
	// Close fails if the link was refused or its connection was dropped.
	t.Cleanup(func() { _ = receiver.Close(context.Background()) })
	return receiver
}

// receive returns exactly count events. The SDK may return fewer at a time.
func receive(t *testing.T, receiver *azeventhubs.PartitionClient, count int) []*azeventhubs.ReceivedEventData {
	t.Helper()
	ctx := testContext(t)
	var events []*azeventhubs.ReceivedEventData
	for len(events) < count {
		next, err := receiver.ReceiveEvents(ctx, count-len(events), nil)
		require.NoError(t, err)
		events = append(events, next...)
	}
	return events
}

// requireGenerated requires that the events are the partition's generated events, starting at sequence number first.
func requireGenerated(t *testing.T, partition string, first int64, events []*azeventhubs.ReceivedEventData) {
	t.Helper()
	for i, event := range events {
		var body hubsim.Body
		require.NoError(t, json.Unmarshal(event.Body, &body))
		require.Equal(t, hubsim.Body{Partition: partition, N: first + int64(i)}, body)
		require.Equal(t, body.N, event.SequenceNumber)
	}
}

// requireLinks waits until the partition has the given number of receivers.
func requireLinks(t *testing.T, server *hubsim.Server, partition, links int) {
	t.Helper()
	require.Eventually(t, func() bool { return server.Stats()[partition].Links == links },
		time.Minute, 5*time.Millisecond)
}

func requireCode(t *testing.T, err error, code azeventhubs.ErrorCode) {
	t.Helper()
	var hubError *azeventhubs.Error
	require.ErrorAs(t, err, &hubError)
	require.Equal(t, code, hubError.Code)
}

const childVariable = "HUBSIM_TEST_CHILD"

// TestServer_ExitsWithParent kills the process that started a server: the server must not be left behind.
func TestServer_ExitsWithParent(t *testing.T) {
	if os.Getenv(childVariable) != "" {
		server := hubsim.Start(t, hubsim.Options{})
		_, err := os.Stdout.WriteString(server.Address() + "\n")
		require.NoError(t, err)
		<-t.Context().Done() // until it is killed
		return
	}
	t.Parallel()
	hubsim.Start(t, hubsim.Options{}).Stop() // installs the packages for the child
	child := testkit.CommandContext(testContext(t), os.Args[0], "-test.run=^TestServer_ExitsWithParent$")
	child.Env = append(os.Environ(), childVariable+"=1")
	stdout, err := child.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, child.Start())
	line, err := bufio.NewReader(stdout).ReadString('\n')
	require.NoError(t, err)
	address := strings.TrimSpace(line)
	require.True(t, listening(t, address))
	require.NoError(t, child.Process.Kill())
	require.Error(t, child.Wait())
	require.Eventually(t, func() bool { return !listening(t, address) }, time.Minute, 10*time.Millisecond)
}

func listening(t *testing.T, address string) bool {
	t.Helper()
	var dialer net.Dialer
	conn, err := dialer.DialContext(t.Context(), "tcp", address)
	if err != nil {
		return false
	}
	_ = conn.Close()
	return true
}
