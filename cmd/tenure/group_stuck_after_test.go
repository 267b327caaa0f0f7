package main

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestGroupStuckAfter_SetsAndRemovesLimit(t *testing.T) {
	t.Parallel()
	s := see(t)
	const group = "/tenure/v1/local/orders/nightly/"

	// The limit is set before the group's first run.
	s.operate("group stuck-after orders/nightly 26h").require(t, exitOK, "the group is new")
	s.put(group+"checkpoint/0", `{"sequence_number":7}`)
	require.Contains(t, s.operate("group show orders/nightly").stdout, "stuck after 26h")

	s.operate("group stuck-after orders/nightly never").require(t, exitOK)
	require.Contains(t, s.operate("doctor").stdout, "it never pages")

	// A corrupt record can be replaced.
	s.put(group+"control/stuck-after", `{"seconds":1}`)
	require.Contains(t, s.operate("group show orders/nightly").stdout, "The default limit applies")
	s.operate("group stuck-after orders/nightly default").require(t, exitOK)
	require.NotContains(t, s.operate("group show orders/nightly").stdout, "limit")
}

func TestGroupStuckAfter_RejectsInvalidLimit(t *testing.T) {
	t.Parallel()

	for _, limit := range []string{"0", "30s", "2d", "99999h"} {
		command(t, nil, "group", "stuck-after", "orders/nightly", limit).require(t, exitUsage, "never or default", limit)
	}
}
