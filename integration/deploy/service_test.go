package deploy

import (
	"bufio"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/container"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	apps "k8s.io/api/apps/v1"
	core "k8s.io/api/core/v1"
	networking "k8s.io/api/networking/v1"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

const serviceValues = "--values=../../examples/service/values.yaml"

// fleetOf returns the container of the chart's fleet.
func fleetOf(t *testing.T, settings ...string) core.Container {
	t.Helper()
	objects := chart(t, settings...)
	at := slices.IndexFunc(objects, func(o object) bool {
		return o.Kind == "Deployment" && o.Metadata.Name == "shop-fleet"
	})
	return decode[apps.Deployment](t, objects[at]).Spec.Template.Spec.Containers[0]
}

func variablesOf(c core.Container) map[string]string {
	variables := make(map[string]string)
	for _, e := range c.Env {
		variables[e.Name] = e.Value
	}
	return variables
}

func TestChart_AddsNoArguments(t *testing.T) {
	require.Empty(t, fleetOf(t, serviceValues).Args)
	c := fleetOf(t, serviceValues, "--set=fleet.args={--config=billing.yaml}", "--set-json=fleet.command=[]")
	require.Equal(t, []string{"--config=billing.yaml"}, c.Args)
	require.Empty(t, c.Command, "the image's entrypoint runs")
}

// With a port, the pods get an address, and the network policy allows them to reach each other on it.
func TestChart_SetsAddressForPodsWithPort(t *testing.T) {
	require.NotContains(t, variablesOf(fleetOf(t, serviceValues)), "TENURE_ADDRESS")
	settings := []string{serviceValues, "--set=fleet.port=8080,networkPolicy.enabled=true,networkPolicy.metrics=null"}
	c := fleetOf(t, settings...)
	at := slices.IndexFunc(c.Env, func(e core.EnvVar) bool { return e.Name == "POD_IP" })
	require.Equal(t, "status.podIP", c.Env[at].ValueFrom.FieldRef.FieldPath)
	require.Contains(t, c.Env[at:], core.EnvVar{Name: "TENURE_ADDRESS", Value: "[$(POD_IP)]:8080"})
	require.Contains(t, c.Ports, core.ContainerPort{Name: "app", ContainerPort: 8080})
	require.EqualValues(t, 5, c.Lifecycle.PreStop.Sleep.Seconds)
	require.Nil(t, fleetOf(t, serviceValues).Lifecycle)

	objects := chart(t, settings...)
	at = slices.IndexFunc(objects, func(o object) bool { return o.Kind == "NetworkPolicy" })
	policy := decode[networking.NetworkPolicy](t, objects[at]).Spec
	require.Len(t, policy.Ingress, 1)
	require.Equal(t, "app", policy.Ingress[0].Ports[0].Port.StrVal)
	require.Equal(t, []networking.NetworkPolicyPeer{{PodSelector: &policy.PodSelector}}, policy.Ingress[0].From)
}

// The example service runs as its Dockerfile builds it, with the chart's environment and probes. All settings take
// effect, even though the service forwards none of them explicitly.
func TestChart_RunsGoProgram(t *testing.T) {
	const password = "pass:word"
	etcd := etcdtest.Start(t)
	etcdtest.EnableAuth(t, etcd.Client(t), password, etcdtest.Grant{
		User: "fleet", Prefix: "/team/", Permission: clientv3.PermissionType(clientv3.PermReadWrite),
	})
	secret := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(secret, "password"), []byte(password), 0o600))
	c := fleetOf(t, serviceValues, "--set=etcd.tlsSecret=,etcd.user=fleet,etcd.passwordSecret=login,etcd.prefix=/team",
		"--set=fleet.ttlSeconds=47,fleet.port=8080,etcd.endpoints={"+etcd.Endpoints()[0]+"}")
	built := buildImage(t, "examples/service/Dockerfile", "PACKAGE=./examples/service")
	require.Equal(t, []string{built.entrypoint}, c.Command)

	address := "127.0.0.1:" + freePort(t)
	pod := strings.NewReplacer("$(POD_NAME)", "orders-0", "$(POD_IP)", "10.0.0.7", "/etc/tenure/login", secret)
	service := testkit.CommandContext(t.Context(), built.binaries[built.entrypoint], c.Args...)
	variables := variablesOf(c)
	require.Equal(t, ":9090", variables["TENURE_METRICS_ADDR"])
	variables["TENURE_METRICS_ADDR"] = address
	for name, value := range variables {
		service.Env = append(service.Env, name+"="+pod.Replace(value))
	}
	service.Stderr = t.Output()
	stdout, err := service.StdoutPipe()
	require.NoError(t, err)
	await := func(path string, want int) (body string) {
		t.Helper()
		require.Eventually(t, func() bool {
			response, err := http.Get("http://" + address + path)
			if err != nil {
				return false
			}
			defer response.Body.Close() //nolint:errcheck // It was only read.
			text, err := io.ReadAll(response.Body)
			body = string(text)
			return err == nil && response.StatusCode == want
		}, 2*time.Minute, 50*time.Millisecond, path)
		return body
	}

	etcd.Node(0).Stop()
	require.NoError(t, service.Start())
	t.Cleanup(func() { _ = service.Wait() }) // The test has waited already, unless it has failed.
	await(c.LivenessProbe.HTTPGet.Path, http.StatusOK)
	await(c.ReadinessProbe.HTTPGet.Path, http.StatusServiceUnavailable)
	etcd.Node(0).Restart()
	await(c.ReadinessProbe.HTTPGet.Path, http.StatusOK)
	require.Contains(t, await("/metrics", http.StatusOK), `owner_id="orders-0"`)
	printed := bufio.NewScanner(stdout)
	require.True(t, printed.Scan())
	require.Contains(t, printed.Text(), `"n":0`)

	// An operator runs the command in the pod, with the fleet's environment.
	operator := testkit.CommandContext(t.Context(), built.binaries["/usr/local/bin/tenure"], "group", "list")
	operator.Env = service.Env
	listed, err := operator.CombinedOutput()
	require.NoError(t, err, "%s", listed)
	require.Contains(t, string(listed), "orders")

	root := etcd.Client(t, func(c *clientv3.Config) { c.Username, c.Password = "root", password })
	owned := func() (values string, ttl int64) {
		found, err := root.Get(t.Context(), "/team/", clientv3.WithPrefix())
		require.NoError(t, err)
		for _, kv := range found.Kvs {
			if strings.Contains(string(kv.Key), "/ownership/") { // The planner has a shorter lease.
				lease, err := root.TimeToLive(t.Context(), clientv3.LeaseID(kv.Lease))
				require.NoError(t, err)
				values, ttl = values+string(kv.Value), lease.GrantedTTL
			}
		}
		return values, ttl
	}
	values, ttl := owned()
	require.Contains(t, values, `"orders-0"`)
	require.Contains(t, values, `"10.0.0.7:8080"`)
	require.EqualValues(t, 47, ttl)

	require.NoError(t, service.Process.Signal(syscall.SIGTERM))
	_, err = io.Copy(io.Discard, stdout)
	require.NoError(t, err)
	require.NoError(t, service.Wait())
	values, _ = owned()
	require.Empty(t, values, "the service has released its partitions")
}

// With the chart's arguments, environment and probes, a program runs behind the Blob gateway. The pod becomes ready
// once the program has used the store.
func TestChart_RunsBlobGateway(t *testing.T) {
	c := fleetOf(t, "--set=etcd.tlsSecret=,etcd.endpoints={"+etcdtest.Start(t).Endpoints()[0]+"}",
		"--set=fleet.connectionStringSecret=,fleet.args={serve,--storage-env=STORAGE=connection-string}",
		`--set-json=fleet.program=["sh", "-c", "echo $STORAGE; exec sleep 600"]`)
	address := "127.0.0.1:" + freePort(t)
	variables := variablesOf(c)
	variables["TENURE_METRICS_ADDR"], variables["PATH"] = address, os.Getenv("PATH")
	pod := testkit.CommandContext(t.Context(), build(t), c.Args...)
	for name, value := range variables {
		pod.Env = append(pod.Env, name+"="+strings.ReplaceAll(value, "$(POD_NAME)", "billing-0"))
	}
	pod.Stderr = t.Output()
	stdout, err := pod.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, pod.Start())
	t.Cleanup(func() { _ = pod.Wait() }) // The test has waited already, unless it has failed.
	storage, err := bufio.NewReader(stdout).ReadString('\n')
	require.NoError(t, err)
	passes := func(probe *core.Probe) bool { return answers(http.DefaultClient, "http://"+address+probe.HTTPGet.Path) }
	require.True(t, passes(c.LivenessProbe))
	require.False(t, passes(c.ReadinessProbe))

	blobs, err := container.NewClientFromConnectionString(strings.TrimSpace(storage), "checkpoints", nil)
	require.NoError(t, err)
	_, err = blobs.NewListBlobsFlatPager(&container.ListBlobsFlatOptions{Prefix: new("ns/orders/billing/ownership/")}).
		NextPage(t.Context())
	require.NoError(t, err)
	require.Eventually(t, func() bool { return passes(c.ReadinessProbe) }, time.Minute, 50*time.Millisecond)

	require.NoError(t, pod.Process.Signal(syscall.SIGTERM))
	require.NoError(t, pod.Wait())
}
