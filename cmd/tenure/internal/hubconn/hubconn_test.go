package hubconn

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/cmd/tenure/internal/tokenhosts"
	"github.com/tenure-go/tenure/internal/authfail"
)

//nolint:gosec // These are not real credentials.
const (
	secret = "c2VjcmV0LWtleQ=="
	whole  = "Endpoint=sb://ns.servicebus.windows.net/;SharedAccessKeyName=n;SharedAccessKey=" + secret
)

func TestOpen_ChecksCredentialsAgainstGroup(t *testing.T) {
	t.Parallel()
	keyed := func(text string) string { return text + secret }
	for name, test := range map[string]struct {
		connectionString string
		group            tenure.Group
		words            string
	}{
		"nothing":            {"", tenure.Group{Stream: "orders"}, "EVENTHUB_CONNECTION_STRING"},
		"short namespace":    {"", hubGroup("ns", "orders"), "Write it in full"},
		"namespace as a URL": {"", hubGroup("sb://ns.servicebus.windows.net", "orders"), "not a host name"},
		"another hub":        {whole + ";EntityPath=a", hubGroup("", "b"), `"b", but the connection string is for "a"`},
		"another namespace":  {whole, hubGroup("other.servicebus.windows.net", "b"), "is for ns.servicebus.windows.net"},
		"garbage":            {keyed(""), hubGroup("", "a"), "no part Endpoint="},
		"no key name": {
			keyed("Endpoint=sb://a.b/;SharedAccessKey="), hubGroup("", "a"), "no part SharedAccessKeyName=",
		},
		"semicolon missing": {
			keyed("Endpoint=sb://a.b/SharedAccessKeyName=n;SharedAccessKey="), hubGroup("", "a"),
			"no part SharedAccessKeyName=",
		},
		"semicolon missing at the end": {
			keyed("Endpoint=sb://a.b/;SharedAccessKeyName=n;UseDevelopmentEmulator=true SharedAccessKey="), hubGroup("", "a"),
			"no part SharedAccessKey=",
		},
		"key in the emulator flag": {keyed(whole + ";UseDevelopmentEmulator="), hubGroup("", "a"), "cannot be read"},
		"key in the endpoint": {
			keyed("SharedAccessKeyName=n;SharedAccessKey=k;UseDevelopmentEmulator=true;Endpoint=http://"), hubGroup("", "a"),
			"cannot be read",
		},
		"of an IoT Hub": {
			"HostName=plant.azure-devices.net;SharedAccessKeyName=service;SharedAccessKey=secret", hubGroup("", "a"),
			"Event Hub-compatible endpoint",
		},
		"quoted": {`"` + whole + `"`, hubGroup("", "a"), "without quotation marks"},
		"storage account": {
			keyed("DefaultEndpointsProtocol=https;AccountName=a;AccountKey="), hubGroup("", "a"), "storage account",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			credentials := Credentials{ConnectionString: test.connectionString}
			_, err := credentials.Open(test.group, "", nil)
			require.ErrorContains(t, err, test.words)
			require.Equal(t, problem.Usage, problem.KindOf(err))
			require.NotContains(t, err.Error(), secret)
		})
	}
	for name, test := range map[string]struct {
		connectionString string
		group            tenure.Group
	}{
		"string of the namespace": {whole, hubGroup("", "orders")},
		"string of the hub":       {whole + ";EntityPath=orders", hubGroup("", "Orders")},
		"group with a namespace":  {whole, hubGroup("NS.servicebus.windows.net:5671", "orders")},
		"identity":                {"", hubGroup("ns.servicebus.windows.net", "orders")},
		"string of the page":      {whole + ";", hubGroup("", "orders")},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			client, err := Credentials{ConnectionString: test.connectionString}.Open(test.group, "me", nil)
			require.NoError(t, err)
			require.Equal(t, hubGroup("ns.servicebus.windows.net", "orders"), client.Group())
			require.Equal(t, "me", client.InstanceID())
		})
	}
}

func TestOpen_KeepsIdentityFromUnlistedHosts(t *testing.T) {
	t.Parallel()

	credentials := Credentials{TokenHosts: tokenhosts.List{"hubs.example.com"}}

	client, err := credentials.Open(hubGroup("hubs.example.com", "orders"), "", nil)
	require.NoError(t, err)
	require.NoError(t, client.Close(t.Context()))

	_, err = credentials.Open(hubGroup("other.example.com", "orders"), "", nil)
	require.ErrorIs(t, err, tokenhosts.ErrUnlisted)
}

func hubGroup(namespace, hub string) tenure.Group {
	return tenure.Group{Namespace: namespace, Stream: hub, Name: "billing"}
}

func TestOpen_CompletesEndpoint(t *testing.T) {
	t.Parallel()
	for connectionString, address := range map[string]string{
		whole: "ns.servicebus.windows.net:5671",
		"Endpoint=sb://localhost;SharedAccessKeyName=n;SharedAccessKey=k;UseDevelopmentEmulator=true":      "localhost:5672",
		"Endpoint=sb://localhost:7000;SharedAccessKeyName=n;SharedAccessKey=k;UseDevelopmentEmulator=true": "localhost:7000",
		"Endpoint=sb://[::1];SharedAccessKeyName=n;SharedAccessKey=k;UseDevelopmentEmulator=true":          "[::1]:5672",
	} {
		client, err := Credentials{ConnectionString: connectionString}.Open(hubGroup("", "orders"), "", nil)
		require.NoError(t, err)
		require.Equal(t, address, client.Endpoint)
	}
}

// The process's /healthz reads that log.
func TestOpen_UsesGivenAuthFailureLog(t *testing.T) {
	t.Parallel()

	var failures authfail.Log
	client, err := Credentials{ConnectionString: whole}.Open(hubGroup("", "orders"), "", &failures)
	require.NoError(t, err)
	require.Same(t, &failures, client.AuthFailures)
	require.NoError(t, client.Close(t.Context()))
}

func TestFindCredentials_RefusesEmptyFile(t *testing.T) {
	t.Parallel()

	empty := func(string) string { return "" }
	file := filepath.Join(t.TempDir(), "hub")

	// This is an empty line in UTF-16.
	require.NoError(t, os.WriteFile(file, []byte("\xff\xfe\r\x00\n\x00"), 0o600))

	_, err := FindCredentials(file, empty, zap.NewNop())
	require.ErrorContains(t, err, "is empty")
	require.Equal(t, problem.Usage, problem.KindOf(err))

	_, err = FindCredentials("", empty, zap.NewNop())
	require.NoError(t, err, "an empty variable counts as unset")
}

// A pipe, as in --connection-string-file <(vault read ...), can be read only once.
func TestFindCredentials_ReadsPipeOnce(t *testing.T) {
	t.Parallel()

	r, w, err := os.Pipe()
	require.NoError(t, err)
	t.Cleanup(func() { _ = r.Close() })

	_, err = w.WriteString(whole + "\n")
	require.NoError(t, err)
	require.NoError(t, w.Close())

	credentials, err := FindCredentials(fmt.Sprint("/dev/fd/", r.Fd()), func(string) string { return "" }, zap.NewNop())
	require.NoError(t, err)

	client, err := credentials.Open(hubGroup("", "orders"), "", nil)
	require.NoError(t, err)
	require.NoError(t, client.Close(t.Context()))
}
