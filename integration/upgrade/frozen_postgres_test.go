//go:build integration

package upgrade

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/upgrade/internal/program"
)

func TestFrozen_ExactlyOnceConsumerContinues(t *testing.T) {
	t.Parallel()

	forEachSet(t, func(t *testing.T, set frozenSet, c *cluster) {
		// The earlier version has applied all events. An operator has then reset partition 0 with --reapply, and partition 1
		// without it. It has already carried out such a request for partition 2.
		db := newDatabase(t, set.file(t, "postgres.sql"))
		f := c.newFleet(onceConsumerGroup)

		// The stream has grown, and this version catches up.
		const length = frozenEvents + 2*program.Keys
		f.start(current, "consumer", "-count", strconv.Itoa(length), "-postgres", db.url)
		f.awaitCheckpointsAt(length - 1)
		f.stopAll()

		// Only the requested events were applied twice.
		want := eachEventOnce(length)
		for n := int64(reappliedAfter + 1); n < frozenEvents; n++ {
			want[program.Item{Partition: "0", Number: n}] = 2
			want[program.Item{Partition: "2", Number: n}] = 2
		}

		require.Equal(t, want, db.effects(onceConsumerGroup))
	})
}

func TestFrozen_ExactlyOnceJobContinues(t *testing.T) {
	t.Parallel()

	forEachSet(t, func(t *testing.T, set frozenSet, c *cluster) {
		// The earlier version has run half of the job. Its first part has failed permanently.
		db := newDatabase(t, set.file(t, "postgres.sql"))
		f := c.newFleet(onceJobGroup)

		// This version continues the other parts at their cursors in the database.
		p := f.start(current, "job", "-count", strconv.Itoa(frozenParts), "-postgres", db.url)
		require.Equal(t, 1, f.awaitExit(p))
		require.Contains(t, p.log.String(), "no bank account")

		require.Equal(t, eachStepOnce(1, frozenParts), db.effects(onceJobGroup))
	})
}
