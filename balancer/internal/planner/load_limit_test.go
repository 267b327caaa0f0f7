package planner

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/balancer/internal/plan"
	"github.com/tenure-go/tenure/internal/record"
)

// Package plan imports nothing, so it has its own copy of the constant that screens use.
func TestMinArrivals_IsTheSameForReaders(t *testing.T) {
	t.Parallel()
	require.Equal(t, record.MinArrivals, plan.MinArrivals)
}
