//go:build integration

package main

import (
	"context"
	"net"
	"sync/atomic"
	"testing"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/eventhubs"
	"github.com/tenure-go/tenure/integration/testkit/pgtest"
)

// With BEGIN and COMMIT, a batch of 100 takes three round trips. A body may hold any bytes.
func TestInsert_TakesOneRoundTrip(t *testing.T) {
	t.Parallel()
	server, err := pgtest.New()
	require.NoError(t, err)
	defer func() { require.NoError(t, server.Close()) }()

	var requests atomic.Int64
	config, err := pgx.ParseConfig(server.URL("postgres"))
	require.NoError(t, err)
	config.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, address)
		return countedConn{conn, &requests}, err
	}
	conn, err := pgx.ConnectConfig(t.Context(), config)
	require.NoError(t, err)
	defer func() { _ = conn.Close(t.Context()) }()
	_, err = conn.Exec(t.Context(), orders)
	require.NoError(t, err)

	events := make([]eventhubs.Event, 100)
	for i := range events {
		events[i].Partition = &consumer.Partition{ID: "0"}
		events[i].Value = &azeventhubs.ReceivedEventData{SequenceNumber: int64(i)}
		events[i].Value.Body = []byte{byte(i)}
	}
	transact := func(events []eventhubs.Event) {
		require.NoError(t, pgx.BeginFunc(t.Context(), conn, func(tx pgx.Tx) error { return insert(t.Context(), tx, events) }))
	}

	transact(events[:1]) // This prepares the statement.
	requests.Store(0)
	transact(events)
	require.Equal(t, int64(3), requests.Load())
}

type countedConn struct {
	net.Conn

	writes *atomic.Int64
}

func (c countedConn) Write(data []byte) (int, error) {
	c.writes.Add(1)
	return c.Conn.Write(data)
}
