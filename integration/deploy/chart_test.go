package deploy

import (
	"io"
	"maps"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	apps "k8s.io/api/apps/v1"
	"sigs.k8s.io/yaml"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// helmVersion is the version of Helm that the tests build if they cannot install one. This takes two minutes, once.
const helmVersion = "helm.sh/helm/v3/cmd/helm@v3.22.2"

// installHelm returns the path of a Helm 3. "make cluster" tries Helm 4.
var installHelm = sync.OnceValues(func() (string, error) {
	if bin, err := testkit.Command("../conda-forge.sh", "helm-3.19.0", "kubernetes-helm=3.19.0").Output(); err == nil {
		return filepath.Join(strings.TrimSpace(string(bin)), "helm"), nil
	}
	folder, err := filepath.Abs("../../bin")
	if err != nil {
		return "", err
	}
	command := testkit.Command("go", "install", helmVersion)
	command.Env = append(os.Environ(), "GOBIN="+folder)
	command.Stderr = os.Stderr
	return filepath.Join(folder, "helm"), command.Run()
})

// helmOutput caches Helm's output by its arguments, because many tests use the same manifests.
var helmOutput sync.Map

// helm runs a Helm command, unless its output is cached, and returns the output.
func helm(t *testing.T, args ...string) string {
	t.Helper()
	if out, found := helmOutput.Load(strings.Join(args, " ")); found {
		return out.(string)
	}
	program, err := installHelm()
	require.NoError(t, err)
	command := testkit.Command(program, args...)
	command.Stderr = os.Stderr
	out, err := command.Output()
	require.NoError(t, err, "helm %v: %s", args, out)
	helmOutput.Store(strings.Join(args, " "), string(out))
	return string(out)
}

// refusal returns the error with which the chart rejects some settings.
func refusal(t *testing.T, settings ...string) string {
	t.Helper()
	program, err := installHelm()
	require.NoError(t, err)

	args := append([]string{"template", "shop", "../../deploy/chart"}, settings...)
	out, err := testkit.Command(program, args...).CombinedOutput()
	require.Error(t, err, settings)

	return string(out)
}

// The default TTL depends on etcd, so the chart must not override it with its own default.
func TestChart_PassesTTLOnlyIfSet(t *testing.T) {
	const name = "TENURE_TTL"
	require.NotContains(t, helm(t, "template", "../../deploy/chart", withoutPolicy), name)
	require.Contains(t, helm(t, "template", "../../deploy/chart", withoutPolicy, "--set=fleet.ttlSeconds=15"), name)
}

func TestChart_PassesLint(t *testing.T) {
	t.Log(helm(t, "lint", "--strict", "../../deploy/chart", withoutPolicy))
}

// The schema of the chart's values lists exactly the keys in values.yaml, and rejects all others.
func TestChart_RejectsUnknownValues(t *testing.T) {
	type schema struct {
		Properties           map[string]schema
		AdditionalProperties any
	}
	var known schema
	var values map[string]any
	for file, into := range map[string]any{"values.schema.json": &known, "values.yaml": &values} {
		text, err := os.ReadFile("../../deploy/chart/" + file)
		require.NoError(t, err)
		require.NoError(t, yaml.Unmarshal(text, into))
	}
	delete(known.Properties, "global") // Helm adds this key.
	var compare func(path string, known schema, values map[string]any)
	compare = func(path string, known schema, values map[string]any) {
		require.Equal(t, false, known.AdditionalProperties, path)
		require.ElementsMatch(t, slices.Collect(maps.Keys(values)), slices.Collect(maps.Keys(known.Properties)), path)
		for key, of := range known.Properties {
			if of.Properties != nil {
				compare(path+"."+key, of, values[key].(map[string]any))
			}
		}
	}
	compare("", known, values)

	for wrong, message := range map[string]string{
		"fleet.replica=7": "'replica'", "fleet.replicas=many": "'/fleet/replicas'", "monitr.enabled=true": "'monitr'",
		"autoscaling.group=printer": "'/autoscaling/group'",
	} {
		require.Contains(t, refusal(t, withoutPolicy, "--set="+wrong), message)
	}
}

// A list without entries, such as "page:", is null in YAML, and Helm then removes the default.
func TestChart_AcceptsNullLists(t *testing.T) {
	text, err := os.ReadFile("../../deploy/chart/values.yaml")
	require.NoError(t, err)
	var values map[string]any
	require.NoError(t, yaml.Unmarshal(text, &values))
	settings := []string{"--set=networkPolicy.enabled=true"}
	var find func(path string, values map[string]any)
	find = func(path string, values map[string]any) {
		for key, value := range values {
			switch value := value.(type) {
			case []any:
				settings = append(settings, "--set="+path+key+"=null")
			case map[string]any:
				find(path+key+".", value)
			}
		}
	}
	find("", values)
	require.Greater(t, len(settings), 10)
	require.NotEmpty(t, chart(t, settings...))
}

// Both workloads get exactly the credentials that the etcd requires.
func TestChart_PassesRequiredEtcdCredentials(t *testing.T) {
	const (
		plain    = "--set=etcd.tlsSecret="
		password = "--set=etcd.user=fleet,etcd.passwordSecret=login,monitor.etcd.user=monitor,monitor.etcd.passwordSecret=own"
		client   = "--set=etcd.clientCertificate=true,monitor.etcd.tlsSecret=monitor-tls"
	)
	credential := regexp.MustCompile(`^TENURE_.*(CERT|KEY|USER|PASSWORD|TLS)`)
	for _, c := range []struct{ settings, want []string }{
		{nil, []string{"TENURE_CACERT"}},
		{[]string{plain}, nil},
		{[]string{client}, []string{"TENURE_CACERT", "TENURE_CERT", "TENURE_KEY"}},
		{[]string{password}, []string{"TENURE_CACERT", "TENURE_USER", "TENURE_PASSWORD_FILE"}},
		{[]string{plain, password}, []string{"TENURE_USER", "TENURE_PASSWORD_FILE"}},
		{[]string{password, client},
			[]string{"TENURE_CACERT", "TENURE_CERT", "TENURE_KEY", "TENURE_USER", "TENURE_PASSWORD_FILE"}},
	} {
		deployments := 0
		for _, o := range chart(t, c.settings...) {
			if o.Kind != "Deployment" {
				continue
			}
			deployments++
			var got []string
			for _, e := range decode[apps.Deployment](t, o).Spec.Template.Spec.Containers[0].Env {
				if credential.MatchString(e.Name) {
					got = append(got, e.Name)
				}
			}
			require.Equal(t, c.want, got, "%v: %s", c.settings, o)
		}
		require.Equal(t, 2, deployments)
	}
}

// The monitor never gets the fleet's credentials, which allow writes. The chart requires separate ones.
func TestChart_RequiresSeparateMonitorCredentials(t *testing.T) {
	for _, c := range []struct{ fleet, monitor, volume, want string }{
		{"etcd.clientCertificate=true", "monitor.etcd.tlsSecret=monitor-tls",
			"etcd-tls", "tenure-etcd-tls monitor-tls"},
		{"etcd.user=fleet,etcd.passwordSecret=login",
			"monitor.etcd.user=monitor,monitor.etcd.passwordSecret=monitor-login", "etcd-login", "login monitor-login"},
	} {
		require.Contains(t, refusal(t, withoutPolicy, "--set="+c.fleet), "monitor.etcd needs")
		chart(t, "--set="+c.fleet, "--set=monitor.enabled=false")
		chart(t, "--set="+c.fleet, "--set=fleet.enabled=false") // The credentials are the monitor's.

		secrets := make(map[string]string)
		for _, o := range chart(t, "--set="+c.fleet, "--set="+c.monitor) {
			if o.Kind == "Deployment" {
				for _, volume := range decode[apps.Deployment](t, o).Spec.Template.Spec.Volumes {
					if volume.Name == c.volume {
						secrets[o.Metadata.Name] = volume.Secret.SecretName
					}
				}
			}
		}
		require.Equal(t, c.want, secrets["shop-fleet"]+" "+secrets["shop-monitor"])
	}
}

func TestChart_RejectsValuesThatExposeCredentials(t *testing.T) {
	const (
		password    = "etcd.user=fleet,etcd.passwordSecret=login,monitor.etcd.user=monitor" //nolint:gosec // It has none.
		certificate = "etcd.clientCertificate=true"
	)

	for _, c := range []struct{ settings, want string }{
		{password, "needs its own user and passwordSecret"},
		{password + ",monitor.etcd.passwordSecret=login,monitor.etcd.passwordKey=monitor", "needs its own user"},
		{password + ",monitor.etcd.passwordSecret=own,etcd.tlsSecret=login", "needs its own Secrets"},
		{password + ",monitor.etcd.passwordSecret=own,monitor.connectionStringsSecret=login", "needs its own Secrets"},
		{password + ",fleet.enabled=false", "needs its own user and passwordSecret"},
		{
			certificate + ",monitor.etcd.tlsSecret=own,monitor.etcd.user=a,monitor.etcd.passwordSecret=tenure-etcd-tls",
			"needs its own Secrets",
		},
		{certificate + ",monitor.etcd.tlsSecret=tenure-etcd-tls", "needs its own tlsSecret"},
		{"etcd.endpoints={http://etcd:2379}", "http://etcd:2379 is not encrypted"},
		{"monitor.etcd.endpoints={http://etcd:2379}", "http://etcd:2379 is not encrypted"},
	} {
		require.Contains(t, refusal(t, withoutPolicy, "--set="+c.settings), c.want, c.settings)
	}

	// An etcd without TLS is still possible.
	chart(t, "--set=etcd.endpoints={http://etcd:2379},etcd.tlsSecret=")
}

// The monitor serves the host names of its ingress and any that the values add. It rejects all others.
func TestChart_SetsMonitorAllowedHosts(t *testing.T) {
	for _, c := range []struct{ settings, want string }{
		{"monitor.ingress.hosts={unused.example}", ""},
		{"monitor.allowedHosts={gateway.example}", "--allowed-hosts=gateway.example"},
		{"monitor.ingress.enabled=true,monitor.ingress.hosts={a.example,*.b.example},monitor.allowedHosts={gateway.example}",
			"--allowed-hosts=a.example,*.b.example,gateway.example"},
	} {
		got := ""
		for _, o := range chart(t, "--set="+c.settings) {
			if o.Kind == "Deployment" && o.Metadata.Name == "shop-monitor" {
				for _, arg := range decode[apps.Deployment](t, o).Spec.Template.Spec.Containers[0].Args {
					if strings.HasPrefix(arg, "--allowed-hosts") {
						got = arg
					}
				}
			}
		}
		require.Equal(t, c.want, got)
	}
}

// With the chart's arguments and environment, the monitor can authenticate to an etcd that uses passwords. It also
// serves the request that KEDA sends.
func TestChart_RunsMonitor(t *testing.T) {
	const password = "pass:word"
	etcd := etcdtest.Start(t)
	etcdtest.EnableAuth(t, etcd.Client(t), password, etcdtest.Grant{
		User: "monitor", Prefix: "/tenure/v1/", Permission: clientv3.PermissionType(clientv3.PermRead),
	})
	secret := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(secret, "password"), []byte(password), 0o600))
	objects := chart(t, "--set=autoscaling.enabled=true,etcd.tlsSecret=,etcd.user=fleet,etcd.passwordSecret=login",
		"--set=monitor.etcd.user=monitor,monitor.etcd.passwordSecret=monitor-login",
		"--set=etcd.endpoints={"+etcd.Endpoints()[0]+"}")
	var asked *url.URL
	for _, o := range objects {
		if o.Kind == "ScaledObject" {
			var err error
			asked, err = url.Parse(triggerOf(t, o).Metadata["url"])
			require.NoError(t, err)
		}
	}
	for _, o := range objects {
		if o.Kind != "Deployment" || o.Metadata.Name != "shop-monitor" {
			continue
		}
		container := decode[apps.Deployment](t, o).Spec.Template.Spec.Containers[0]
		address := "127.0.0.1:" + freePort(t)
		args := append(slices.Clone(container.Args), "--metrics-addr="+address)
		monitor := testkit.Command(build(t), args...)
		monitor.Stderr = t.Output()
		for _, e := range container.Env {
			monitor.Env = append(monitor.Env, e.Name+"="+strings.ReplaceAll(e.Value, "/etc/tenure/login", secret))
		}
		require.NoError(t, monitor.Start())
		t.Cleanup(func() {
			_ = monitor.Process.Kill()
			_ = monitor.Wait() // fails because of the signal
		})
		require.Eventually(t, func() bool {
			response, err := http.Get("http://" + address + container.ReadinessProbe.HTTPGet.Path)
			if err != nil {
				return false
			}
			_ = response.Body.Close()
			return response.StatusCode == http.StatusOK
		}, time.Minute, 50*time.Millisecond)
		require.Equal(t, "shop-monitor.default.svc:9090", asked.Host)
		asked.Host = address
		response, err := http.Get(asked.String())
		require.NoError(t, err)
		defer response.Body.Close() //nolint:errcheck // It was only read.
		body, err := io.ReadAll(response.Body)
		require.NoError(t, err)
		require.Contains(t, string(body), "there is no connection string for event hub orders")
		for host, status := range map[string]int{ // KEDA's, and that of a website that leads to the monitor's address
			"shop-monitor.default.svc:9090": http.StatusOK, "evil.example:9090": http.StatusMisdirectedRequest,
		} {
			request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+address+"/state", nil)
			require.NoError(t, err)
			request.Host = host
			response, err := http.DefaultClient.Do(request)
			require.NoError(t, err)
			require.NoError(t, response.Body.Close())
			require.Equal(t, status, response.StatusCode, host)
		}
		return
	}
	require.Fail(t, "the chart has no monitor")
}

func TestChart_AsksWhoCanConnect(t *testing.T) {
	// The error says what each value exposes or cuts off.
	message := refusal(t)
	for _, want := range []string{"networkPolicy.enabled", "every pod", "reasons", "cut off", "Prometheus", "KEDA"} {
		require.Contains(t, message, want)
	}

	// A fleet's metrics name its partitions. The error mentions only what the release has.
	message = refusal(t, "--set=monitor.enabled=false,fleet.port=8080")
	require.Contains(t, message, "networkPolicy.app")
	require.NotContains(t, message, "reasons")

	// A release without pods exposes nothing.
	helm(t, "template", "../../deploy/chart", "--set=fleet.enabled=false,monitor.enabled=false,prometheusRule.enabled=true")
}

// Only the gateway can tell whether its group is new, and needs --start.
func TestChart_AcceptsGatewayWithoutStart(t *testing.T) {
	c := fleetOf(t, "--set=fleet.args={serve},fleet.program={java}")
	require.Equal(t, []string{"serve", "--", "java"}, c.Args)
}

func TestChart_HasNoNetworkPolicyIfDisabled(t *testing.T) {
	for _, o := range chart(t, "--set=networkPolicy.enabled=false") {
		require.NotEqual(t, "NetworkPolicy", o.Kind)
	}
}

func TestChart_SetsLimitOfMonitorAndAlerts(t *testing.T) {
	out := helm(t, "template", "../../deploy/chart", withoutPolicy,
		"--set=stuckAfterSeconds=900,prometheusRule.enabled=true")
	require.Contains(t, out, "--stuck-after=900s")
	require.Contains(t, out, "or 900 * group by")
}

func TestChart_SetsLabelsOfEnvironments(t *testing.T) {
	for labels, want := range map[string]string{`["region"]`: "on (region, group)", `[]`: "on (group)"} {
		out := helm(t, "template", "../../deploy/chart", withoutPolicy, "--set=prometheusRule.enabled=true",
			"--set-json=prometheusRule.environmentLabels="+labels)
		require.Contains(t, out, want)
		require.NotContains(t, out, "cluster, env")
	}
}

func TestChart_SetsScrapeTimeoutOnlyIfSet(t *testing.T) {
	args := []string{"template", "../../deploy/chart", withoutPolicy, "--set=serviceMonitor.enabled=true"}
	require.NotContains(t, helm(t, args...), "scrapeTimeout")

	out := helm(t, append(args, "--set=serviceMonitor.interval=60s,serviceMonitor.scrapeTimeout=30s")...)
	require.Equal(t, 2, strings.Count(out, "scrapeTimeout: 30s"), "for the fleet and for the monitor")
}

// KEDA 2.17.0 rejects a fallback unless the trigger states the default type.
func TestChart_StatesMetricTypeForFallback(t *testing.T) {
	out := helm(t, "template", "../../deploy/chart", withoutPolicy, "--set=autoscaling.enabled=true")
	require.Contains(t, out, "fallback:")
	require.Contains(t, out, "metricType: AverageValue")
}

func TestChart_WorksAsConditionalDependency(t *testing.T) {
	const definition = `{apiVersion: v2, name: shop, version: 1.0.0,
  dependencies: [{name: tenure, version: "*", condition: tenure.enabled}]}`

	parent := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(parent, "Chart.yaml"), []byte(definition), 0o600))
	require.NoError(t, os.CopyFS(filepath.Join(parent, "charts", "tenure"), os.DirFS("../../deploy/chart")))

	// Helm passes the condition's value on to the dependency, whose schema must know it.
	out := helm(t, "template", parent, "--set=tenure.enabled=true,tenure.networkPolicy.enabled=false")
	require.Contains(t, out, "kind: Deployment")
	require.NotContains(t, helm(t, "template", parent, "--set=tenure.enabled=false"), "kind:")

	// Without a condition, Helm would install a chart that was meant to be disabled.
	require.Contains(t, refusal(t, withoutPolicy, "--set=enabled=false"), "condition: tenure.enabled")
}

func TestChart_DerivesMonitorsGoMemoryLimit(t *testing.T) {
	render := func(value string) string {
		return helm(t, "template", "../../deploy/chart", withoutPolicy, "--set-json=monitor."+value)
	}

	for limit, want := range map[string]string{`"1.5Gi"`: "1228MiB", `"300M"`: "228MiB", `268435456`: "204MiB"} {
		require.Regexp(t, `name: GOMEMLIMIT\s+value: `+want, render("resources.limits.memory="+limit))
	}

	require.NotContains(t, render("resources.limits=null"), "GOMEMLIMIT")
	require.Equal(t, 1, strings.Count(render(`env=[{"name":"GOMEMLIMIT","value":"1GiB"}]`), "GOMEMLIMIT"))
}
