//go:build integration && sdks

package gateway

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/internal/tenurebin"
	"github.com/tenure-go/tenure/integration/testkit"
)

func TestSpring_ReadsTwoHubsWithManagedIdentity(t *testing.T) {
	t.Parallel()

	// The gateway needs its own /etc/hosts, but containers often forbid user namespaces.
	testkit.SkipUnlessRuns(t, "unshare", "--map-root-user", "--mount", "mount", "--bind", os.DevNull, "/etc/hosts")

	f := newFleetAt(t, hubsim.Options{Partitions: 2, Events: 20})
	refundsHub := hubsim.Start(t, hubsim.Options{Hub: "refunds", Partitions: 2, Events: 40})
	ordersFront := hubsim.NewFront(t, f.hub.Address())
	refundsFront := hubsim.NewFront(t, refundsHub.Address())
	orders := tenure.Group{Namespace: ordersFront.AzureName, Stream: "orders", Name: "$default"}
	refunds := tenure.Group{Namespace: refundsFront.AzureName, Stream: "refunds", Name: "$default"}

	// Neither the gateway nor the application has a connection string for a hub.
	command := slices.Concat(
		withAzureNames(t, ordersFront, refundsFront),
		[]string{"env", "-u", "EVENTHUB_CONNECTION_STRING"},
		springCommand(readRecipe(t, "Spring")))

	const domain = ".servicebus.windows.net"
	env := hubsim.ManagedIdentity(t).Env
	env = append(env, "SPRING_PROFILES_ACTIVE=hubs,identity",
		"ORDERS_NAMESPACE="+strings.TrimSuffix(orders.Namespace, domain),
		"REFUNDS_NAMESPACE="+strings.TrimSuffix(refunds.Namespace, domain))

	// Both groups start after their hubs' old events. The application stops before it has written a checkpoint.
	a := f.launch("a", command, env...)
	f.awaitStored(orders, 9)
	f.awaitStored(refunds, 19)
	a.stop()

	// Its next run handles the backlog, which Spring's own start position would skip.
	f.hub.Append("", 100)
	refundsHub.Append("", 100)
	b := f.launch("b", command, env...)
	f.awaitStored(orders, 59)
	f.awaitStored(refunds, 69)
	b.stop()

	f.requireHandled(map[string]string{"0": "10-59", "1": "10-59", "refunds/0": "20-69", "refunds/1": "20-69"})
}

func TestSpring_ReadsTwoHubsWithOwnKeys(t *testing.T) {
	t.Parallel()
	r := readRecipe(t, "Spring")
	f := newFleetAt(t, hubsim.Options{Partitions: 2, Events: 20})
	refundsHub := hubsim.Start(t, hubsim.Options{Hub: "refunds", Partitions: 2, Events: 40})
	refunds := f.group()
	refunds.Stream = refundsHub.Hub()

	// The gateway gets only the first hub's connection string, so each deployment begins with a reset of the other.
	deploy := func(name string) *consumer {
		f.runReset(r, refunds, refundsHub)

		return f.launch(name, springCommand(r),
			"SPRING_PROFILES_ACTIVE=hubs,keys", "REFUNDS_CONNECTION_STRING="+refundsHub.HubConnectionString())
	}

	// Both groups start after their hubs' old events. The application stops before it has written a checkpoint.
	a := deploy("a")
	f.awaitStored(f.group(), 9)
	f.awaitStored(refunds, 19)
	a.stop()

	// The next deployment handles the backlog, although it repeats the reset.
	f.hub.Append("", 100)
	refundsHub.Append("", 100)
	b := deploy("b")
	f.awaitStored(f.group(), 59)
	f.awaitStored(refunds, 69)
	b.stop()

	f.requireHandled(map[string]string{"0": "10-59", "1": "10-59", "refunds/0": "20-69", "refunds/1": "20-69"})
}

// runReset runs the recipe's "checkpoint reset" for a group, with the connection string of its hub.
func (f *fleet) runReset(r recipe, group tenure.Group, hub *hubsim.Server) {
	f.t.Helper()
	name := group.Namespace + "/" + group.Stream + "/" + group.Name
	flags := strings.Fields(r.find(`(?m)^tenure checkpoint reset \S+ (.*)$`))

	cmd := testkit.Command(tenurebin.Path(f.t), append([]string{"checkpoint", "reset", name}, flags...)...)
	cmd.Env = slices.Concat(os.Environ(), f.storeEnv, []string{"EVENTHUB_CONNECTION_STRING=" + hub.HubConnectionString()})
	out, err := cmd.CombinedOutput()
	require.NoError(f.t, err, "%s", out)
}

// requireHandled compares each partition's handled events with want, in the format of formatRuns.
func (f *fleet) requireHandled(want map[string]string) {
	f.t.Helper()
	handled := make(map[string]string)
	f.update(func() {
		for partition, numbers := range f.order {
			handled[partition] = formatRuns(numbers)
		}
	})

	require.Equal(f.t, want, handled, "handled events, by partition")
}

// withAzureNames returns the prefix for a command whose Go and Java processes resolve the fronts' names in Azure's
// domain, and trust their certificates. The gateway sends tokens only to that domain.
func withAzureNames(t *testing.T, fronts ...*hubsim.Front) []string {
	t.Helper()
	const password = "changeit"
	trustStore := filepath.Join(t.TempDir(), "trust.p12")
	entries := []string{"127.0.0.1 localhost\n"}
	certificateDirs := make([]string, 0, len(fronts))

	for _, front := range fronts {
		entries = append(entries, front.Host+" "+front.AzureName+"\n")
		certificateDirs = append(certificateDirs, filepath.Dir(front.CAFile))
		require.NoError(t, run("keytool", "-importcert", "-noprompt", "-alias", front.Host, "-file", front.CAFile,
			"-keystore", trustStore, "-storepass", password))
	}

	hosts := filepath.Join(t.TempDir(), "hosts")
	require.NoError(t, os.WriteFile(hosts, []byte(strings.Join(entries, "")), 0o600))

	return []string{
		"unshare", "--map-root-user", "--mount", "sh", "-c", `mount --bind "$0" /etc/hosts && exec "$@"`, hosts,
		"env", "SSL_CERT_DIR=" + strings.Join(certificateDirs, ":"),
		"JAVA_TOOL_OPTIONS=-Djavax.net.ssl.trustStore=" + trustStore + " -Djavax.net.ssl.trustStorePassword=" + password,
	}
}
