package e2e

import (
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/internal/record"
)

// --allowed-hosts accepts only host names, and the monitor needs an address to listen on and an etcd.
func TestMonitor_RejectsInvalidFlags(t *testing.T) {
	t.Parallel()
	for args, words := range map[string]string{
		"--allowed-hosts https://tenure.example":                                  "must be host names without a port",
		"--metrics-addr= --public-errors":                                         "--metrics-addr must not be empty",
		"--endpoints 127.0.0.1:1 --metrics-addr 127.0.0.1:0 --dial-timeout=100ms": "127.0.0.1:1",
	} {
		r := command(t, nil, append([]string{"monitor"}, strings.Fields(args)...)...)
		require.Contains(t, []int{exitUsage, exitEtcd}, r.status, args)
		require.Contains(t, r.stderr, words, args)
	}
}

// A monitor that has lost its network does not wait for its query of an event hub, nor for etcd.
func TestMonitor_StopsWithoutNetwork(t *testing.T) {
	t.Parallel()
	testkit.Within(t, 10*time.Second, func(t *testing.T) testkit.Interval {
		f, secrets := newFleet(t, 0), t.TempDir()
		hub, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
		require.NoError(t, err)
		defer hub.Close() //nolint:errcheck // Nothing was written.
		require.NoError(t, os.WriteFile(filepath.Join(secrets, "hub"),
			[]byte(strings.Replace(connectionString, "localhost:1", hub.Addr().String(), 1)), 0o600))
		_, err = etcdtest.NewClient(t, strings.Split(f.endpoints, ",")).Put(t.Context(),
			record.DefaultPrefix+"/127.0.0.1/orders/billing/checkpoint/0", `{"sequence_number":1}`)
		require.NoError(t, err)
		etcd := faultproxy.New(t, strings.TrimPrefix(f.endpoints, "http://"))
		f.endpoints = etcd.Addr()
		monitor := f.start("monitor", "--metrics-addr", "127.0.0.1:0", "--connection-string-dir", secrets)

		require.NoError(t, hub.SetDeadline(time.Now().Add(time.Minute)))
		query, err := hub.Accept()
		require.NoError(t, err)
		defer query.Close() //nolint:errcheck // Nothing was written.
		etcd.Silence()
		began := time.Now()
		monitor.signal(syscall.SIGTERM)
		require.NoError(t, monitor.ended())
		return testkit.Since(began)
	})
}
