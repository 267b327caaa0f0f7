package consume

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"syscall"
	"testing"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
)

//nolint:gosec // These are not real credentials.
const (
	secret = "c2VjcmV0LWtleQ=="
	whole  = "Endpoint=sb://ns.servicebus.windows.net/;SharedAccessKeyName=n;SharedAccessKey=" + secret
)

func TestHubSettings(t *testing.T) {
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
		"quoted": {`"` + whole + `"`, hubGroup("", "a"), "without quotation marks"},
		"storage account": {
			keyed("DefaultEndpointsProtocol=https;AccountName=a;AccountKey="), hubGroup("", "a"), "storage account",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			_, err := Hub{ConnectionString: test.connectionString}.Client(test.group, "")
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
			client, err := Hub{ConnectionString: test.connectionString}.Client(test.group, "me")
			require.NoError(t, err)
			require.Equal(t, hubGroup("ns.servicebus.windows.net", "orders"), client.Group())
			require.Equal(t, "me", client.InstanceID())
		})
	}
}

func hubGroup(namespace, hub string) tenure.Group {
	return tenure.Group{Namespace: namespace, Stream: hub, Name: "billing"}
}

// answered is like the SDK's internal error for a management response.
type answered struct{ code int }

func (a answered) Error() string { return fmt.Sprintf("rpc: failed, status code %d", a.code) }
func (a answered) RPCCode() int  { return a.code }

func TestServiceErrors(t *testing.T) {
	t.Parallel()
	client, err := Hub{ConnectionString: whole}.Client(hubGroup("", "orders"), "")
	require.NoError(t, err)
	client.address = "ns:5671"
	for words, err := range map[string]error{
		`there is no event hub "orders" in ns.servicebus.windows.net`: answered{404},
		"Check the name of the group":                                 errors.New("*Error{Condition: amqp:not-found}"),
		"cannot be resolved":                                          &net.DNSError{Err: "no such host", Name: "ns"},
		"did not answer within 30s":                                   context.DeadlineExceeded,
		"nothing listens at ns:5671":                                  &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED},
		"ns:5671 cannot be reached":                                   &net.OpError{Op: "dial", Err: errors.New("no route")},
		"az login": errors.New(
			"DefaultAzureCredential: failed to acquire a token"),
		"cannot be used: something else":  errors.New("something else"),
		"cannot be used: rpc: failed, st": answered{500},
		"cannot be used: wrapped: (connl": errors.Join(
			&azeventhubs.Error{Code: azeventhubs.ErrorCodeConnectionLost}, answered{400}), // there is no such partition
	} {
		got := client.explain(fmt.Errorf("wrapped: %w", err))
		if words == "cannot be used: something else" || words == "cannot be used: rpc: failed, st" {
			got = client.explain(err)
		}
		require.ErrorContains(t, got, words)
		require.Equal(t, problem.EventHubs, problem.KindOf(got))
		require.ErrorIs(t, got, err)
	}
}

func TestExplainEnd(t *testing.T) {
	t.Parallel()
	require.NoError(t, explainExit(nil), "a signal ended it")
	lost := &net.OpError{Op: "read", Err: syscall.ECONNRESET}
	require.Equal(t, problem.EventHubs, problem.KindOf(explainExit(fmt.Errorf("the processor stopped: %w", lost))))
	for _, other := range []error{
		errors.New("something else"), context.DeadlineExceeded, &problem.Error{Kind: problem.Etcd, Err: lost},
	} {
		require.Equal(t, other, explainExit(other))
	}
	cause := &fs.PathError{Op: "write", Path: "/dev/stdout", Err: syscall.ENOSPC}
	full := outputProblem(fmt.Errorf("%w: %w", errOutput, cause))
	require.Equal(t, problem.Failure, problem.KindOf(full))
	require.EqualError(t, full, "standard output cannot be written: no space left on device\n"+
		"  Events that were not written are not checkpointed. Restart when the output is writable.")
}

// The SDK does not report why it cannot connect.
func TestNobodyListens(t *testing.T) {
	t.Parallel()
	listener, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	require.NoError(t, listener.Close())
	address := listener.Addr().String()
	client, err := Hub{ConnectionString: "Endpoint=sb://" + address + ";SharedAccessKeyName=n;SharedAccessKey=k;" +
		"UseDevelopmentEmulator=true"}.Client(hubGroup("", "orders"), "")
	require.NoError(t, err)
	client.log = zap.NewNop()
	err = client.Check(t.Context())
	require.ErrorContains(t, err, "nothing listens at "+address)
	require.Equal(t, problem.EventHubs, problem.KindOf(err))
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	require.ErrorIs(t, client.Check(ended), context.Canceled)
}

func TestLagReportsErrors(t *testing.T) {
	t.Parallel()
	client, err := Hub{ConnectionString: whole}.Client(hubGroup("", "orders"), "")
	require.NoError(t, err)
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	_, err = client.Lag(ended, "0", tenure.Position{}, nil)
	require.ErrorIs(t, err, context.Canceled)
	require.Equal(t, problem.EventHubs, problem.KindOf(err))
}

func TestAddresses(t *testing.T) {
	t.Parallel()
	for connectionString, address := range map[string]string{
		whole: "ns.servicebus.windows.net:5671",
		"Endpoint=sb://localhost;SharedAccessKeyName=n;SharedAccessKey=k;UseDevelopmentEmulator=true":      "localhost:5672",
		"Endpoint=sb://localhost:7000;SharedAccessKeyName=n;SharedAccessKey=k;UseDevelopmentEmulator=true": "localhost:7000",
		"Endpoint=sb://[::1];SharedAccessKeyName=n;SharedAccessKey=k;UseDevelopmentEmulator=true":          "[::1]:5672",
	} {
		client, err := Hub{ConnectionString: connectionString}.Client(hubGroup("", "orders"), "")
		require.NoError(t, err)
		require.Equal(t, address, client.address)
	}
}
