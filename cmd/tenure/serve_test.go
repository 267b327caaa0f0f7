package main

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/internal/testkit"
	"github.com/tenure-go/tenure/internal/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/testkit/harness"
)

// With a low open file limit, the service reserves descriptors for itself: new clients wait, and connected ones
// continue.
func TestServe_LowOpenFileLimit(t *testing.T) {
	address := etcdtest.FreeAddress(t)
	service := testkit.Command("sh", "-c", `ulimit -n 100; exec "$0" "$@"`, os.Args[0], "serve", "--listen", address,
		"--endpoints", strings.Join(etcdtest.Start(t).Endpoints(), ","))
	log := &syncBuffer{}
	service.Env, service.Stderr = append(os.Environ(), "TENURE_TEST_AS_COMMAND=1"), log
	require.NoError(t, service.Start())
	defer func() {
		_ = service.Process.Kill()
		_ = service.Wait() // fails because of the signal
	}()
	require.Eventually(t, func() bool { return strings.Contains(log.String(), "serving") }, time.Minute, time.Millisecond)
	connect := func() (net.Conn, *bufio.Scanner) {
		t.Helper()
		client, err := net.Dial("tcp", address)
		require.NoError(t, err)
		t.Cleanup(func() { _ = client.Close() }) // It may be closed already.
		_, err = io.WriteString(client, `{"jsonrpc":"2.0","id":1,"method":"hello","params":{"protocol":1}}`+"\n")
		require.NoError(t, err)
		return client, bufio.NewScanner(client)
	}
	first, lines := connect()
	require.True(t, lines.Scan(), "%v", lines.Err())
	for range 100 {
		connect()
	}
	require.Eventually(t, func() bool { return strings.Contains(log.String(), "too many clients") }, time.Minute,
		time.Millisecond)
	_, err := io.WriteString(first, `{"jsonrpc":"2.0","id":2,"method":"list_checkpoints","params":`+
		`{"fully_qualified_namespace":"a","eventhub_name":"b","consumer_group":"c"}}`+"\n")
	require.NoError(t, err)
	require.True(t, lines.Scan(), "%v", lines.Err())
	require.Contains(t, lines.Text(), `"checkpoints":[]`)
	require.NotContains(t, log.String(), "too many open files")
}

// etcd is unavailable. One client's checkpoint has timed out, and another client is waiting to resume.
func TestServe_ExitsOnSignalWithoutEtcd(t *testing.T) {
	t.Parallel()
	etcd, address := etcdtest.Start(t), etcdtest.FreeAddress(t)
	service := testkit.CommandContext(harness.Context(t), os.Args[0], "serve", "--listen", address, "--ttl", "60s",
		"--endpoints", strings.Join(etcd.Endpoints(), ","))
	log := &syncBuffer{}
	service.Env, service.Stderr = append(os.Environ(), "TENURE_TEST_AS_COMMAND=1"), log
	require.NoError(t, service.Start())
	require.Eventually(t, func() bool { return strings.Contains(log.String(), "serving") }, time.Minute, time.Millisecond)
	connect := func() (call func(method, params, want string)) {
		conn, err := net.Dial("tcp", address)
		require.NoError(t, err)
		t.Cleanup(func() { _ = conn.Close() })
		lines := bufio.NewScanner(conn)
		call = func(method, params, want string) {
			_, err := fmt.Fprintf(conn, `{"jsonrpc":"2.0","id":1,"method":%q,"params":%s}`+"\n", method, params)
			require.NoError(t, err)
			if want != "" {
				require.True(t, lines.Scan(), "%v", lines.Err())
				require.Contains(t, lines.Text(), want)
			}
		}
		call("hello", `{"protocol":1}`, `"result"`)
		return call
	}
	const partition = `"fully_qualified_namespace":"a","eventhub_name":"b","consumer_group":"c","partition_id":"0"`
	writer, resumer := connect(), connect()
	writer("claim_ownership", `{"ownerships":[{`+partition+`,"owner_id":"ann"}]}`, `"etag"`)
	etcd.Node(0).Stop()
	resumer("resume_ownership", `{"ownerships":[{`+partition+`,"owner_id":"bob","etag":"1"}],"timeout_ms":300000}`, "")
	writer("update_checkpoint", `{"checkpoint":{`+partition+`,"sequence_number":1},"timeout_ms":500}`, "outcome_unknown")

	require.NoError(t, service.Process.Signal(syscall.SIGTERM))
	require.NoError(t, service.Wait(), "it is killed if it does not end within a minute: %s", log)
}
