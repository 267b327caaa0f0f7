package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// storedCheckpoint returns the record of a checkpoint in the group shop/orders.
func (s *seen) storedCheckpoint(partition string) string {
	s.t.Helper()

	response, err := s.client.Get(s.t.Context(), ordersCheckpoints+partition)
	require.NoError(s.t, err)

	return string(response.Kvs[0].Value)
}

const ordersCheckpoints = "/tenure/v1/local/shop/orders/checkpoint/"

func TestPartitionRetry_EndsOnlyDelaysOfEvents(t *testing.T) {
	t.Parallel()
	s := see(t)

	// Two events wait, and one of them has used attempts.
	s.put(ordersCheckpoints+"0", `{"sequence_number":41,"ahead":"41,0,2,5","ledger":"v7",`+
		`"retries":"42,attempts=2,due=2100-01-01T00:00:00Z 43,due=2100-01-01T00:00:00Z"}`)

	// The delays end, and the rest of the checkpoint stays.
	result := s.command("partition", "retry", "shop/orders", "0")
	result.require(t, exitOK)
	require.Equal(t, "partition 0 is retried when a member starts\n", result.stdout)
	require.Contains(t, s.storedCheckpoint("0"), `"ahead":"41,0,2,5","retries":"42,attempts=2","ledger":"v7"`)

	// Nothing is left to retry.
	s.command("partition", "retry", "shop/orders", "0").require(t, exitFailure, "are not delayed: 0")
}

func TestPartitionRetry_RetriesSomeAndNamesTheOthers(t *testing.T) {
	t.Parallel()
	s := see(t)

	// Partitions 0 and 2 have delayed events, and partition 1 has an event that has only failed.
	const delayed = `{"sequence_number":41,"retries":"42,due=2100-01-01T00:00:00Z"}`
	const failed = `{"sequence_number":41,"retries":"42,attempts=2"}`
	s.put(ordersCheckpoints+"0", delayed)
	s.put(ordersCheckpoints+"1", failed)
	s.put(ordersCheckpoints+"2", delayed)

	// The operator names all three, and one of them twice.
	result := s.command("partition", "retry", "shop/orders", "2", "0", "1", "2")

	result.require(t, exitFailure, "are not delayed: 1")
	require.Equal(t, 2, strings.Count(result.stdout, "is retried"))
	require.NotContains(t, s.storedCheckpoint("0"), "due=")
	require.JSONEq(t, failed, s.storedCheckpoint("1"))
	require.NotContains(t, s.storedCheckpoint("2"), "due=")
}

func TestEventSkip_KeepsAttemptsOfOtherEvents(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.put(ordersCheckpoints+"0", `{"sequence_number":41,"ahead":"41,0,2,5","retries":"42,attempts=2"}`)

	s.command("event", "skip", "shop/orders", "0", "43").require(t, exitOK)

	require.Contains(t, s.storedCheckpoint("0"), `"retries":"42,attempts=2"`)
}

// The position does not change, but the reset must not be omitted.
func TestCheckpointReset_ClearsRetries(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.put(ordersCheckpoints+"0", `{"sequence_number":41,"retries":"42,attempts=2"}`)

	s.command("checkpoint", "reset", "shop/orders", "0", "--to", "sequence:41").require(t, exitOK)

	require.NotContains(t, s.storedCheckpoint("0"), "retries")
}
