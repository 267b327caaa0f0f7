//go:build integration

package azure_test

import (
	"errors"
	"io"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// The SDK requests a token for each query and link, and with "az login", each request takes about a second.
func TestIdentity_CommandsReuseTokens(t *testing.T) {
	t.Parallel()

	for name, newIdentity := range map[string]func(testing.TB) hubsim.Identity{
		"az login": hubsim.AzureCLI, "managed identity": hubsim.ManagedIdentity,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t, hubsim.Options{Partitions: 32, Events: 320})
			identity := newIdentity(t)
			f.useIdentity(identity)

			require.Len(t, f.consumeToEnd(), 320)
			forConsume := identity.Requests()
			require.LessOrEqual(t, forConsume, 2)

			f.resetAll("2020-01-01T00:00:00Z")
			require.Len(t, f.run("peek", "--group", f.group), 320)
			require.Equal(t, forConsume+2, identity.Requests())
		})
	}
}

func TestIdentity_TokenIsRenewed(t *testing.T) {
	t.Parallel()
	f := newFixture(t, hubsim.Options{Events: 8})

	// The SDK renews a token after two minutes at the earliest.
	const life = 150 * time.Second
	m := f.join(program{credential: &credential{life: life}})
	m.awaitHandled(8)

	// The links outlast their first tokens.
	f.hub.RefuseLinks(busy)
	<-time.After(life + 2*time.Second)

	f.hub.Append("", 8)
	m.awaitHandled(16)
}

func TestIdentity_TokenExpiresDuringOutage(t *testing.T) {
	t.Parallel()
	f := newFixture(t, hubsim.Options{Events: 8})
	identity := &credential{life: 10 * time.Second}
	m := f.join(program{credential: identity})
	m.awaitHandled(8)

	// There is no new token, so the hub detaches the links, and they cannot be opened again.
	identity.isDown.Store(true)
	f.awaitLinks(0)
	require.Error(t, m.stream.Ping(t.Context()))

	identity.isDown.Store(false)
	f.hub.Append("", 8)
	m.awaitHandled(16)
	f.requireOnceInOrder()
}

func TestIdentity_MonitorReadsLag(t *testing.T) {
	t.Parallel()
	f := newFixture(t, hubsim.Options{Events: 40})
	f.env = hubsim.ManagedIdentity(t).Env
	f.useAzureNames()

	address := etcdtest.FreeAddress(t)
	monitor := f.start("monitor", "--azure-identity", "--metrics-addr", address)

	// A group that has not started yet needs a replica for every 20 events.
	url := "http://" + address + "/replicas?lagPerReplica=20&group=" + f.group
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
	require.NoError(t, err)

	var body []byte
	f.await("the monitor knows the lag", func() bool {
		require.False(t, monitor.stderr.HasEnded(), monitor.stderr.String())

		response, err := http.DefaultClient.Do(request)
		if err != nil {
			return false
		}

		body, err = io.ReadAll(response.Body)
		require.NoError(t, errors.Join(err, response.Body.Close()))

		return response.StatusCode == http.StatusOK
	})

	require.JSONEq(t, `{"replicas": 2}`, string(body))
}
