package monitor

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/hubconn"
)

// Credentials are found by their hub, and never sent to another host.
func TestCredentials_SelectedByHub(t *testing.T) {
	folder := t.TempDir()
	write := func(name, text string) {
		t.Helper()
		require.NoError(t, os.WriteFile(filepath.Join(folder, name), []byte(text), 0o600))
	}
	const secret = ";SharedAccessKeyName=n;SharedAccessKey=c2VjcmV0"
	write("..2026", "Endpoint=sb://ns.servicebus.windows.net/"+secret) // like the folders of a Kubernetes Secret
	write("a-broken-one", "Endpoint")
	write("clicks", "Endpoint=sb://ns.servicebus.windows.net/"+secret+";EntityPath=clicks")
	write("other", "Endpoint=sb://other.servicebus.windows.net/"+secret)
	s := Secrets{Folder: folder}
	of := func(namespace, hub string) tenure.Group {
		return tenure.Group{Namespace: namespace, Stream: hub, Name: "g"}
	}
	open := func(namespace, hub string) (address string, err error) {
		client, err := s.Open(of(namespace, hub))
		if err != nil {
			require.NotContains(t, err.Error(), "c2VjcmV0")
			return "", err
		}
		require.NoError(t, client.Close(t.Context()))
		of, is := client.(*hubconn.Client)
		require.True(t, is)
		return of.Address(), nil
	}
	for namespace, hub := range map[string]string{"ns": "clicks", "other": "anything"} {
		address, err := open(namespace+".servicebus.windows.net", hub)
		require.NoError(t, err)
		require.Contains(t, address, namespace+".servicebus.windows.net")
	}
	_, err := open("ns.servicebus.windows.net", "orders")
	require.ErrorContains(t, err, "there is no connection string for event hub orders")
	s = Secrets{Folder: secret} // by mistake
	_, err = open("ns.servicebus.windows.net", "orders")
	require.ErrorContains(t, err, "--connection-string-dir: no such file")

	s = Secrets{Identity: true}
	_, err = open("ns.servicebus.windows.net", "orders")
	require.NoError(t, err)
	for _, namespace := range []string{
		"example.com", "servicebus.windows.net", "ns.servicebus.windows.net.example.com", "a.b.servicebus.windows.net",
		"example.com:5671/.servicebus.windows.net", "example.com#.servicebus.windows.net",
	} {
		_, err = open(namespace, "orders")
		require.ErrorContains(t, err, "must not receive an Azure identity token", namespace)
	}
}

// Each hub is queried once in 30 s. So a name must either reach no hub, or count as the hub that it reaches.
func TestCredentials_ReachOnlyHubThatNameCountsAs(t *testing.T) {
	t.Parallel()

	const namespace = "ns.servicebus.windows.net"
	secrets := Secrets{Hub: hubconn.Credentials{
		ConnectionString: "Endpoint=sb://" + namespace + "/;SharedAccessKeyName=n;SharedAccessKey=c2VjcmV0",
	}}

	spellings := []string{"", ":1", ":1:2", namespace, namespace + ":1", namespace + ".", "NS.servicebus.windows.net"}

	reached := 0
	for _, spelling := range spellings {
		group := tenure.Group{Namespace: spelling, Stream: "Orders", Name: "billing"}
		if client, err := secrets.Open(group); err == nil {
			reached++
			require.NoError(t, client.Close(t.Context()))
			require.Equal(t, hubName{namespace: namespace, name: "orders"}, hubOf(group), spelling)
		}
	}

	require.Equal(t, 3, reached)
}

func TestCredentials_EmptyFileDoesNotSelectIdentity(t *testing.T) {
	t.Parallel()

	const clicks = "\ufeffEndpoint=sb://ns.servicebus.windows.net/;" +
		"SharedAccessKeyName=n;SharedAccessKey=k;EntityPath=clicks"

	s := Secrets{Folder: t.TempDir(), Identity: true}
	require.NoError(t, os.Mkdir(filepath.Join(s.Folder, "old"), 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(s.Folder, "orders"), nil, 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(s.Folder, "clicks"), []byte(clicks), 0o600))

	_, err := s.Open(tenure.Group{Namespace: "ns.servicebus.windows.net", Stream: "orders", Name: "g"})
	require.ErrorContains(t, err, "in --connection-string-dir, orders is empty")

	// A hub that has its connection string is not affected.
	client, err := s.Open(tenure.Group{Namespace: "ns.servicebus.windows.net", Stream: "clicks", Name: "g"})
	require.NoError(t, err)
	require.NoError(t, client.Close(t.Context()))
}
