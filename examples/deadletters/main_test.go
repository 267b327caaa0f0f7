//go:build integration

package main

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/tenuretest"
	"github.com/tenure-go/tenure/integration/testkit/pgtest"
)

func TestConsume_KeepsEachEventInOneTable(t *testing.T) {
	t.Parallel()

	server, err := pgtest.New()
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, server.Close()) })

	for _, way := range []string{"onskip", "batch", "transaction"} {
		t.Run(way, func(t *testing.T) {
			t.Parallel()

			name, err := server.NewDatabase()
			require.NoError(t, err)

			pool, err := pgxpool.New(t.Context(), server.URL(name))
			require.NoError(t, err)
			t.Cleanup(pool.Close)

			_, err = pool.Exec(t.Context(), tables)
			require.NoError(t, err)

			tenuretest.Start(t, nil).Go("a", func(ctx context.Context, etcd *clientv3.Client) error {
				return consume(ctx, etcd, pool, way)
			})

			require.EventuallyWithT(t, func(c *assert.CollectT) {
				const query = `select (select count(*) from payments), array_agg(number order by number)
					from dead_letters where body = '<html>' and error like 'invalid character%'`

				var payments int
				var dead []int64
				require.NoError(c, pool.QueryRow(t.Context(), query).Scan(&payments, &dead))
				require.Equal(c, 16, payments)
				require.Equal(c, []int64{2, 7, 12, 17}, dead)
			}, time.Minute, 20*time.Millisecond)
		})
	}
}

func TestDeadLetter_IsStoredIfErrorQuotesBinaryData(t *testing.T) {
	t.Parallel()

	server, err := pgtest.New()
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, server.Close()) })

	name, err := server.NewDatabase()
	require.NoError(t, err)

	pool, err := pgxpool.New(t.Context(), server.URL(name))
	require.NoError(t, err)
	t.Cleanup(pool.Close)

	_, err = pool.Exec(t.Context(), tables)
	require.NoError(t, err)

	bad := event{Partition: &consumer.Partition{ID: "0"}, Value: []byte("EU\x00\xa3")}
	_, err = pool.Exec(t.Context(), insertDeadLetter, deadLetter(bad, errors.New("no currency: "+string(bad.Value)))...)
	require.NoError(t, err)

	var reason string
	require.NoError(t, pool.QueryRow(t.Context(), `select error from dead_letters`).Scan(&reason))
	require.Equal(t, "no currency: EU??", reason)
}
