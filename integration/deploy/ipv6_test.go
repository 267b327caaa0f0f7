package deploy

import (
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	apps "k8s.io/api/apps/v1"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// In an IPv6-only cluster, probes and Services use a pod's IPv6 address. Only the ports here differ from the manifests.
func TestManifests_ServeOverIPv6(t *testing.T) {
	loopback, err := net.Listen("tcp6", "[::1]:0")
	if err != nil {
		t.Skip("this machine has no IPv6: ", err) // Even in CI, because containers often have none.
	}
	require.NoError(t, loopback.Close())

	t.Run("etcd", func(t *testing.T) {
		m := newEtcdNodesAt(t, byScript(t), "0.0.0.0")
		overIPv6 := strings.NewReplacer("127.0.0.1", "[::1]", "localhost", "[::1]")
		for i := range m.processes {
			m.start(i, m.args())
		}
		for i := range m.processes {
			m.health[i] = overIPv6.Replace(m.health[i])
			m.awaitReady(i)
			transport := &http.Transport{TLSClientConfig: m.certificate("billing-etcd-tls"), DisableKeepAlives: true}
			transport.TLSClientConfig.ServerName = "localhost"
			require.True(t, answers(&http.Client{Transport: transport}, overIPv6.Replace(m.clients[i])+"/version"))
			// A request would need a name for this address in DNS, because etcd looks it up in a peer's certificate.
			peer, err := net.Dial("tcp6", overIPv6.Replace(strings.TrimPrefix(m.peers[i], "https://")))
			require.NoError(t, err)
			require.NoError(t, peer.Close())
		}
	})

	t.Run("monitor", func(t *testing.T) {
		objects := chart(t, "--set=etcd.tlsSecret=,etcd.endpoints={"+etcdtest.Start(t).Endpoints()[0]+"}")
		i := slices.IndexFunc(objects, func(o object) bool {
			return o.Kind == "Deployment" && o.Metadata.Name == "shop-monitor"
		})
		container, port := decode[apps.Deployment](t, objects[i]).Spec.Template.Spec.Containers[0], freePort(t)
		monitor := testkit.CommandContext(t.Context(), build(t))
		for _, arg := range container.Args {
			monitor.Args = append(monitor.Args, strings.Replace(arg, ":9090", ":"+port, 1))
		}
		for _, e := range container.Env {
			monitor.Env = append(monitor.Env, e.Name+"="+e.Value)
		}
		monitor.Stderr = t.Output()
		require.NoError(t, monitor.Start())
		t.Cleanup(func() { _ = monitor.Wait() }) // fails because of the signal
		for _, path := range []string{container.ReadinessProbe.HTTPGet.Path, "/metrics", "/state"} {
			require.Eventually(t, func() bool { return answers(http.DefaultClient, "http://[::1]:"+port+path) },
				time.Minute, 50*time.Millisecond, path)
		}
	})
}

// answers reports whether a request succeeds.
func answers(client *http.Client, url string) bool {
	response, err := client.Get(url)
	if err != nil {
		return false
	}
	_ = response.Body.Close()
	return response.StatusCode == http.StatusOK
}
