package etcdstore

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/lease"
)

// LeaseTTL must be a whole number of seconds, because etcd's leases have no finer unit.
func TestNew_RejectsFractionalLeaseTTL(t *testing.T) {
	t.Parallel()
	client := etcdtest.NewClient(t, etcdtest.Shared())

	_, err := New(t.Context(), client, &Options{LeaseTTL: 1500 * time.Millisecond})
	require.ErrorIs(t, err, tenure.ErrInvalidArgument)
}

// One error names every problem, so that the caller need not find them one at a time.
func TestNew_ReportsAllInvalidOptions(t *testing.T) {
	t.Parallel()
	client := etcdtest.NewClient(t, etcdtest.Shared())

	_, err := New(t.Context(), client, &Options{Prefix: "//", LeaseTTL: -time.Second})
	require.ErrorContains(t, err, "Prefix")
	require.ErrorContains(t, err, `Options.LeaseTTL is "-1s"`)
}

// A missing client is reported together with the invalid options.
func TestNewWithKeeper_ReportsAllInvalidOptions(t *testing.T) {
	t.Parallel()

	_, err := NewWithKeeper(nil, nil, &Options{Prefix: "//"})
	require.ErrorIs(t, err, tenure.ErrInvalidArgument)
	require.ErrorContains(t, err, "Prefix")
	require.ErrorContains(t, err, "client")
}

// The prefix must be valid UTF-8, like the other parts of a key.
func TestNewWithKeeper_RejectsBinaryPrefix(t *testing.T) {
	t.Parallel()
	client := etcdtest.NewClient(t, etcdtest.Shared())

	_, err := NewWithKeeper(client, nil, &Options{Prefix: "\xff"})
	require.ErrorIs(t, err, tenure.ErrInvalidArgument)
}

// Two stores cannot share a lease, because the audits of each would delete the other's records as orphaned claims.
func TestNewWithKeeper_RejectsKeeperInUse(t *testing.T) {
	t.Parallel()
	client := etcdtest.NewClient(t, etcdtest.Shared())
	keeper := harness.StartKeeper(t, client, 10*time.Second)
	startStore(t, client, keeper)

	_, err := NewWithKeeper(client, keeper, nil)
	require.ErrorIs(t, err, lease.ErrInUse)
}

// A store owns its keeper, so neither can be used after Close.
func TestClose_ClosesStoreAndKeeper(t *testing.T) {
	t.Parallel()
	client := etcdtest.NewClient(t, etcdtest.Shared())
	keeper := harness.StartKeeper(t, client, 10*time.Second)
	s := startStore(t, client, keeper)

	require.NoError(t, s.Close(t.Context()))
	require.NoError(t, s.Close(t.Context()), "closing again does nothing")

	_, err := s.ListOwnership(t.Context(), harness.Group(t))
	require.ErrorIs(t, err, tenure.ErrClosed)

	_, err = NewWithKeeper(client, keeper, nil)
	require.ErrorIs(t, err, lease.ErrKeeperClosed)
}

// A store without a keeper is meant for tools. It has no lease on which it could claim, but it sets and lists
// checkpoints.
func TestStore_WithoutKeeper(t *testing.T) {
	t.Parallel()
	s := startStore(t, etcdtest.NewClient(t, etcdtest.Shared()), nil)
	group := harness.Group(t)

	_, err := s.Claim(t.Context(), group, "ann", []string{"0"}, nil)
	require.ErrorIs(t, err, ErrNoKeeper)

	require.NoError(t, s.SetCheckpoint(t.Context(), atOf(group, "0", 7)))
	listed, err := s.ListCheckpoints(t.Context(), group)
	require.NoError(t, err)
	require.Len(t, listed, 1)
}

// A call with a canceled context returns the cause, which says more than context.Canceled. Releases are the exception,
// because they outlive their context.
func TestStore_ReturnsCancellationCause(t *testing.T) {
	t.Parallel()
	s := startWithKeeper(t, etcdtest.Start(t).Client(t))
	group := harness.Group(t)
	claim := claimAll(t, s, group, "a", []string{"0"})[0]

	cause := errors.New("a cause")
	canceled, cancel := context.WithCancelCause(t.Context())
	cancel(cause)

	_, err := s.Claim(canceled, group, "a", []string{"1"}, nil)
	require.ErrorIs(t, err, cause)
	_, err = s.ListOwnership(canceled, group)
	require.ErrorIs(t, err, cause)
	require.ErrorIs(t, claim.Checkpoint(canceled, tenure.At(1)), cause)
	require.ErrorIs(t, s.SetCheckpoint(canceled, atOf(group, "0", 1)), cause)
}
