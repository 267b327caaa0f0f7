package main

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer/balancertest"
)

func TestSyncTenant_FinishesPageBeforeHandover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// The tenant moves in the middle of page 2.
		first := balancertest.NewPartition("acme", nil)
		time.AfterFunc(2500*time.Millisecond, first.Drain)
		require.NoError(t, first.Run(syncTenant))
		require.Equal(t, tenure.At(2), first.Last())

		// The next owner continues with page 3.
		second := first.Next()
		time.AfterFunc(500*time.Millisecond, second.Drain)
		require.NoError(t, second.Run(syncTenant))
		require.Equal(t, tenure.At(3), second.Last())
	})
}

func TestSyncTenant_StopsImmediatelyWithoutOwnership(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// Another replica takes the tenant in the middle of page 0.
		p := balancertest.NewPartition("acme", nil)
		time.AfterFunc(500*time.Millisecond, p.Lose)

		began := time.Now()
		require.NoError(t, p.Run(syncTenant))
		require.Equal(t, 500*time.Millisecond, time.Since(began))
	})
}

func TestSyncTenant_HungTenantMarksNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// Its first page is not done after an hour, but the handler returns when it is canceled, as after a stall.
		p := balancertest.NewPartition("hung", nil)
		time.AfterFunc(time.Hour, p.Lose)

		require.NoError(t, p.Run(syncTenant))
		require.True(t, p.Last().IsZero())
	})
}
