//go:build integration

package exactlyonce

import (
	"context"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit/ledgertest"
	"github.com/tenure-go/tenure/internal/driver"
)

// The ledger on Postgres passes the same tests as the simulation's model of it.
func TestLedger_Conforms(t *testing.T) {
	t.Parallel()

	ledgertest.Run(t, func(t *testing.T) ledgertest.Database[int64] {
		t.Helper()

		w := newWorld(t, pgxClient)
		db := w.openPgx(w.url())

		open := func(token int64, apply ledgertest.ApplyFunc[int64]) driver.EventLedger[event] {
			p := w.partition("0")
			p.FencingToken = token

			return newEventLedger(db, p, func(ctx context.Context, _ pgx.Tx, events []event) error {
				return apply(ctx, events)
			})
		}

		occupy := func() {
			for range connections {
				conn, err := db.driver.connect(t.Context())
				require.NoError(t, err)
				t.Cleanup(func() { conn.release(false) })
			}
		}

		return ledgertest.Database[int64]{Open: open, BackUp: w.dump, Occupy: occupy}
	})
}
