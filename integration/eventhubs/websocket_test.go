//go:build integration

package eventhubs_test

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/gorilla/websocket"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/internal/hubclient"
)

// A client reads a hub through a web socket.
func TestEventHubs_ReadsOverWebSockets(t *testing.T) {
	t.Parallel()
	hub := hubsim.Start(t, hubsim.Options{Partitions: 1, Events: 1000})
	front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		bridge(t, w, r, hub.Address())
	}))
	t.Cleanup(front.Close)
	client, err := hubclient.NewClientFromConnectionString(
		strings.Replace(hub.HubConnectionString(), hub.Address(), strings.TrimPrefix(front.URL, "http://"), 1)+
			";TransportType=AmqpWebSockets", "", azeventhubs.DefaultConsumerGroup, nil)
	require.NoError(t, err)
	t.Cleanup(func() { _ = client.Close(context.Background()) })
	link, err := client.NewPartitionClient("0", &azeventhubs.PartitionClientOptions{StartPosition: fromEarliest.Default})
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), awaitTimeout)
	defer cancel()
	events, err := link.ReceiveEvents(ctx, 1000, nil)
	require.NoError(t, err)
	require.Equal(t, int64(999), events[len(events)-1].SequenceNumber)
}

// bridge forwards data between a web socket and an address.
func bridge(t *testing.T, w http.ResponseWriter, r *http.Request, address string) {
	t.Helper()
	if r.URL.Path != "/$servicebus/websocket" {
		t.Errorf("unexpected path %s", r.URL)
	}
	upgrader := websocket.Upgrader{Subprotocols: []string{"amqp"}}
	from, err := upgrader.Upgrade(w, r, nil)
	if err != nil {
		t.Errorf("upgrade: %v", err)
		return
	}
	defer func() { _ = from.Close() }()
	to, err := (&net.Dialer{}).DialContext(r.Context(), "tcp", address)
	if err != nil {
		t.Errorf("dial: %v", err)
		return
	}
	defer func() { _ = to.Close() }()
	go func() {
		defer func() { _ = to.Close() }()
		for {
			_, message, err := from.ReadMessage()
			if err != nil {
				return
			}
			if _, err := to.Write(message); err != nil {
				return
			}
		}
	}()
	buffer := make([]byte, 4096)
	for {
		n, err := to.Read(buffer)
		if err != nil {
			return
		}
		if err := from.WriteMessage(websocket.BinaryMessage, buffer[:n]); err != nil {
			return
		}
	}
}
