package main

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestEventRetry_ClearsOnlyDelays(t *testing.T) {
	t.Parallel()
	const key = "/tenure/v1/local/shop/orders/checkpoint/0"
	s := see(t)
	stored := func() string {
		response, err := s.client.Get(t.Context(), key)
		require.NoError(t, err)
		return string(response.Kvs[0].Value)
	}
	s.put(key, `{"sequence_number":41,"ahead":"41,0,2,5","ledger":"v7",`+
		`"retries":"42,attempts=2,due=2100-01-01T00:00:00Z 43,due=2100-01-01T00:00:00Z"}`)

	result := s.command("event", "retry", "shop/orders", "0")
	result.require(t, exitOK)
	require.Contains(t, result.stdout, "2 events are no longer delayed")
	require.Contains(t, stored(), `"ahead":"41,0,2,5","ledger":"v7","retries":"42,attempts=2"`)
	s.command("event", "retry", "shop/orders", "0").require(t, exitUsage, "no delayed events")

	// A skip keeps the entries of the other events.
	s.command("event", "skip", "shop/orders", "0", "43").require(t, exitOK)
	require.Contains(t, stored(), `"retries":"42,attempts=2"`)
}

// The position does not change, but the reset must not be omitted.
func TestCheckpointReset_ClearsRetries(t *testing.T) {
	t.Parallel()
	const key = "/tenure/v1/local/shop/orders/checkpoint/0"
	s := see(t)
	s.put(key, `{"sequence_number":41,"retries":"42,attempts=2"}`)

	s.command("checkpoint", "reset", "shop/orders", "0", "--to", "sequence:41").require(t, exitOK)

	response, err := s.client.Get(t.Context(), key)
	require.NoError(t, err)
	require.NotContains(t, string(response.Kvs[0].Value), "retries")
}
