package groups

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/record"
)

// failed returns ownerships whose handlers have failed with an empty error.
func failed(owned []tenure.Ownership) (all []FailedOwnership) {
	for _, o := range owned {
		all = append(all, FailedOwnership{Ownership: o, Control: Control{Reason: "it fails"}})
	}
	return all
}

func TestRecordFailed_SkipsChangedOwnerships(t *testing.T) {
	t.Parallel()
	client, group, ctx := etcdtest.Start(t).Client(t), harness.Group(t), harness.Context(t)
	s := startMember(t, client, 10*time.Second)

	// More than fit in one transaction, including names that need escaping. One of them has been claimed again.
	many := append(harness.Partitions(300), "a/b", "ü")
	owned := recordsOf(claimAll(t, s, harness.Claims(group, "pod/1", many)))
	claimAll(t, s, owned[301:])

	recorded, err := s.RecordFailed(ctx, failed(owned))
	require.NoError(t, err)
	require.Equal(t, failed(owned[:301]), recorded)

	// Only the others count as failed.
	want := make(map[string]Control)
	for _, id := range many[:301] {
		want[id] = Control{Reason: "it fails", Failed: true}
	}

	reader := s.NewReader(group)
	_, err = reader.Read(ctx)
	require.NoError(t, err)
	require.Equal(t, want, reader.Controls.Finished)
}

func TestRecordFailed_RejectsInvalidArguments(t *testing.T) {
	t.Parallel()
	client, group := etcdtest.Start(t).Client(t), harness.Group(t)
	s := startMember(t, client, 10*time.Second)
	before := revisionNow(t, client)

	long := strings.Repeat("x", record.MaxBytes)
	_, err := s.RecordFailed(harness.Context(t), []FailedOwnership{
		{tenure.Ownership{Group: group, PartitionID: "0", OwnerID: "a\xff", ETag: "7"}, Control{Error: "\xff"}},
		{tenure.Ownership{Group: group, ETag: "007"}, Control{Reason: long}},
	})

	require.ErrorIs(t, err, tenure.ErrInvalidArgument)
	fields := []string{"[0].OwnerID", "[0].Error", "[1].PartitionID", "[1].OwnerID", "[1].ETag", "[1].Reason"}
	for _, field := range fields {
		require.ErrorContains(t, err, "failed"+field)
	}
	require.Equal(t, before, revisionNow(t, client))
}

// The lease is gone, but the keeper has not noticed yet.
func TestRecordFailed_UnderLostLease(t *testing.T) {
	t.Parallel()
	client, group := etcdtest.Start(t).Client(t), harness.Group(t)
	s := startMember(t, client, 3*time.Second)
	owned := recordsOf(claimAll(t, s, harness.Claims(group, "a", harness.Partitions(3))))

	_, err := client.Revoke(harness.Context(t), leaseOf(t, s))
	require.NoError(t, err)

	recorded, err := s.RecordFailed(harness.Context(t), failed(owned))
	require.NoError(t, err)
	require.Empty(t, recorded, "the partitions have gone with it")
}

// Two operators retry a part. The slower one must not reset the attempts that the part has used in between.
func TestRetryParts_IgnoresOutdatedSnapshot(t *testing.T) {
	t.Parallel()
	client, group, ctx := etcdtest.Start(t).Client(t), harness.Group(t), harness.Context(t)
	s := startMember(t, client, 10*time.Second)
	owned := recordsOf(claimAll(t, s, harness.Claims(group, "a", []string{"0"})))
	read := func() *Snapshot {
		reader := s.NewReader(group)
		_, err := reader.Read(ctx)
		require.NoError(t, err)
		return reader.Snapshot
	}

	_, err := s.RecordFailed(ctx, failed(owned))
	require.NoError(t, err)
	outdated := read()
	require.NoError(t, s.RetryParts(ctx, outdated, []string{"0"}))
	require.Empty(t, read().Controls.Finished)

	_, err = s.BeginAttempt(ctx, owned[0], Attempts{})
	require.NoError(t, err)
	require.NoError(t, s.RetryParts(ctx, outdated, []string{"0"}))
	require.Len(t, read().Controls.Attempted, 1)

	_, err = s.RecordFailed(ctx, failed(owned))
	require.NoError(t, err)
	require.NoError(t, s.RetryParts(ctx, outdated, []string{"0"}))
	require.Len(t, read().Controls.Finished, 1)
}

// A delayed copy of the request that ended one attempt arrives during the next.
func TestEndAttempt_EndsOnlyItsOwnAttempt(t *testing.T) {
	t.Parallel()
	client, group, ctx := etcdtest.Start(t).Client(t), harness.Group(t), harness.Context(t)
	s := startMember(t, client, 10*time.Second)
	part := recordsOf(claimAll(t, s, harness.Claims(group, "a", []string{"0"})))[0]

	first, err := s.BeginAttempt(ctx, part, Attempts{})
	require.NoError(t, err)
	known, err := s.EndAttempt(ctx, part, first, Attempts{Error: "transient"})
	require.NoError(t, err)

	second, err := s.BeginAttempt(ctx, part, known)
	require.NoError(t, err)
	require.NotEmpty(t, second.Running, "a retry needs no read")
	_, err = s.EndAttempt(ctx, part, first, Attempts{Error: "transient"})
	require.NoError(t, err)

	found, err := s.BeginAttempt(ctx, part, Attempts{})
	require.NoError(t, err)
	require.Equal(t, 1, found.Count)
	require.Equal(t, 1, found.Crashes)
}
