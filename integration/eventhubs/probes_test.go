//go:build integration

package eventhubs_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/hubprobe"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
)

// startProbedHub starts a hub behind TLS that checks keys and groups. Its name, key and key name contain "secret".
func startProbedHub(t *testing.T) (*hubsim.Server, *hubsim.Front, hubprobe.Hub) {
	t.Helper()

	server := hubsim.Start(t, hubsim.Options{Hub: "secret-hub", Groups: []string{"billing"}})
	server.ReplaceKey("secret-key")
	front := hubsim.NewFront(t, server.Address())

	return server, front, hubprobe.Hub{
		ConnectionString: "Endpoint=sb://" + front.Host +
			"/;SharedAccessKeyName=secret-name;SharedAccessKey=secret-key;EntityPath=secret-hub",
		TLS: front.ClientTLS(),
	}
}

func requireAnonymousTable(t *testing.T, table string, front *hubsim.Front) {
	t.Helper()

	for _, private := range []string{"secret", front.Host, "localhost", "TrackingId"} {
		require.NotContains(t, table, private)
	}
}

func TestProbes_HoldOverTLS(t *testing.T) {
	t.Parallel()
	_, front, hub := startProbedHub(t)

	table := hubprobe.Table(append(hub.ProbeUnused(t.Context()), hub.Probe(t.Context())...))

	require.NotContains(t, table, string(hubprobe.Differs))
	require.NotContains(t, table, string(hubprobe.Undecided))
	requireAnonymousTable(t, table, front)
}

func TestProbes_ObserveExcludedStartTime(t *testing.T) {
	t.Parallel()
	server, _, hub := startProbedHub(t)
	server.ExcludeStartTime()

	table := hubprobe.Table(hub.Probe(t.Context()))

	require.Regexp(t, `an event's time .* 0 exact, 0 early, 10 late +\| noted`, table)
	require.Regexp(t, `previous millisecond .*\| holds`, table)
}

func TestProbes_DisagreeWithoutQuotingErrors(t *testing.T) {
	t.Parallel()
	server, front, hub := startProbedHub(t)

	// The hub has an event, and rejects all links with a text that has every secret.
	server.Append("0", 1)
	server.RefuseLinks(hubsim.Refusal{Condition: "amqp:not-found", Description: hub.ConnectionString})
	table := hubprobe.Table(append(hub.ProbeUnused(t.Context()), hub.Probe(t.Context())...))

	require.Regexp(t, `unused partition .* not empty.*\| DIFFERS`, table)
	require.Regexp(t, `unreadable offset .* amqp:not-found +\| DIFFERS`, table)
	require.Regexp(t, `missing group .* with another text +\| DIFFERS`, table)
	require.Regexp(t, `equal owner level .*\| undecided`, table)
	requireAnonymousTable(t, table, front)

	// Now even the condition is a secret, and queries fail too.
	refusal := hubsim.Refusal{Condition: "amqp:secret", Status: 503, Description: hub.ConnectionString}
	server.RefuseLinks(refusal)
	server.RefuseQueries(refusal)
	table = hubprobe.Table(hub.Probe(t.Context()))

	require.Regexp(t, `unreadable offset .* unrecognized error`, table)
	require.Regexp(t, `after a send .* status 503 +\| undecided`, table)
	requireAnonymousTable(t, table, front)
}

func TestProbes_EndIfHubNeverAnswers(t *testing.T) {
	t.Parallel()

	for _, mode := range []hubsim.Mode{hubsim.StallTLS, hubsim.StallAMQP} {
		_, front, hub := startProbedHub(t)
		front.SetMode(mode)

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		rows := hub.Probe(ctx)
		cancel()

		for _, row := range rows {
			require.Equal(t, hubprobe.Undecided, row.Verdict, row.Subject)
		}
		requireAnonymousTable(t, hubprobe.Table(rows), front)
	}
}
