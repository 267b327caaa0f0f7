package deploy

import (
	"bytes"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"sigs.k8s.io/yaml"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// controlPlane is a Kubernetes without nodes. It accepts or refuses objects, and creates their pods.
type controlPlane struct {
	*testing.T

	kubectl, kubeconfig string
}

// definitions are the files, by module, that define the objects that are not part of Kubernetes.
var definitions = map[string][]string{
	kedaModule: {"config/crd/bases/keda.sh_scaledobjects.yaml"},
	"github.com/cert-manager/cert-manager@v1.21.3": {
		"deploy/crds/cert-manager.io_certificates.yaml", "deploy/crds/cert-manager.io_issuers.yaml",
	},
	"github.com/prometheus-operator/prometheus-operator@v0.94.1": {
		"example/prometheus-operator-crd/monitoring.coreos.com_servicemonitors.yaml",
		"example/prometheus-operator-crd/monitoring.coreos.com_prometheusrules.yaml",
	},
}

func startControlPlane(t *testing.T) *controlPlane {
	t.Helper()
	install := testkit.Command("../kubernetes.sh")
	var failure bytes.Buffer
	install.Stderr = &failure
	programs, err := install.Output()
	if err != nil {
		t.Skip(failure.String()) // Even in CI, because some machines cannot reach conda-forge.
	}
	bin, folder := strings.TrimSpace(string(programs)), t.TempDir()
	address := etcdtest.FreeAddress(t)
	host, port, _ := strings.Cut(address, ":")
	c := &controlPlane{t, filepath.Join(bin, "kubectl"), filepath.Join(folder, "kubeconfig")}

	key, err := rsa.GenerateKey(rand.Reader, 2048)
	require.NoError(t, err)
	accounts := filepath.Join(folder, "accounts.key")
	for file, text := range map[string]string{
		accounts: string(pem.EncodeToMemory(&pem.Block{
			Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key),
		})),
		filepath.Join(folder, "tokens"): `admin,admin,admin,"system:masters"`,
		c.kubeconfig: `{apiVersion: v1, kind: Config, current-context: here,
			clusters: [{name: here, cluster: {server: "https://` + address + `", insecure-skip-tls-verify: true}}],
			users: [{name: admin, user: {token: admin}}], contexts: [{name: here, context: {cluster: here, user: admin}}]}`,
	} {
		require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
	}
	run := func(program string, args ...string) {
		t.Helper()
		command := testkit.Command(filepath.Join(bin, program), args...)
		log := &strings.Builder{}
		command.Stderr = log
		require.NoError(t, command.Start())
		t.Cleanup(func() {
			_ = command.Process.Kill()
			_ = command.Wait() // fails because of the signal
			if t.Failed() {
				t.Log(program, log.String()[max(0, log.Len()-2000):])
			}
		})
	}
	run("kube-apiserver", "--etcd-servers="+strings.Join(etcdtest.Start(t).Endpoints(), ","), "--cert-dir="+folder,
		"--bind-address="+host, "--secure-port="+port, "--service-cluster-ip-range=198.19.0.0/16",
		"--token-auth-file="+filepath.Join(folder, "tokens"), "--authorization-mode=RBAC",
		"--service-account-issuer=https://kubernetes", "--service-account-key-file="+accounts,
		"--service-account-signing-key-file="+accounts)
	require.Eventually(t, func() bool {
		return testkit.Command(c.kubectl, "--kubeconfig="+c.kubeconfig, "get", "--raw=/readyz").Run() == nil
	}, 2*time.Minute, 200*time.Millisecond, "the API server is ready")
	run("kube-controller-manager", "--kubeconfig="+c.kubeconfig, "--leader-elect=false", "--secure-port=0")
	return c
}

// do runs kubectl with an input, and returns its output.
func (c *controlPlane) do(input string, args ...string) string {
	c.Helper()
	command := testkit.Command(c.kubectl, append([]string{"--kubeconfig=" + c.kubeconfig}, args...)...)
	command.Stdin, command.Stderr = strings.NewReader(input), c.Output()
	out, err := command.Output()
	require.NoError(c, err, "kubectl %v: %s", args, out)
	return string(out)
}

// namespace creates a namespace with these labels, where only pods that request resources may run.
func (c *controlPlane) namespace(name string, labels ...string) {
	c.Helper()
	c.do("", "create", "namespace", name)
	c.do("", append([]string{"label", "namespace", name}, labels...)...)
	c.do("", "-n", name, "create", "quota", "team", "--hard=requests.cpu=100,requests.memory=100Gi,limits.memory=100Gi")
	c.do("", "-n", name, "wait", "--for=jsonpath={.status.hard}", "quota/team", "--timeout=1m")
	c.do("", "-n", name, "wait", "--for=create", "serviceaccount/default", "--timeout=1m")
}

// accepts fails unless Kubernetes accepts these objects and all their pods, and keeps each field as it is. Tools such
// as Argo CD would report any other field as a difference after each sync.
func (c *controlPlane) accepts(namespace string, objects []object) {
	c.Helper()
	texts := make([]string, len(objects))
	for i, o := range objects {
		texts[i] = string(o.text)
	}
	var stored struct{ Items []any }
	applied := c.do(strings.Join(texts, "\n---\n"), "-n", namespace, "apply", "--server-side", "-f", "-", "-o", "json")
	require.NoError(c, yaml.Unmarshal([]byte(applied), &stored))
	require.Len(c, stored.Items, len(objects))
	for i, o := range objects {
		var want any
		require.NoError(c, yaml.Unmarshal(o.text, &want))
		requireKept(c.T, o.String(), want, stored.Items[i])
	}
	if !assert.Eventually(c, func() bool {
		created := c.do("", "-n", namespace, "get", "deployments,statefulsets,jobs", "-o", "jsonpath={range .items[*]}"+
			"{.spec.replicas}{.spec.parallelism}={.status.replicas}{.status.active} {end}")
		return !slices.ContainsFunc(strings.Fields(created), func(pods string) bool {
			want, got, _ := strings.Cut(pods, "=")
			return want != got
		})
	}, time.Minute, 200*time.Millisecond, "all pods are created") {
		c.Fatal(c.rejections(namespace))
	}
}

// rejections returns why pods were not created.
func (c *controlPlane) rejections(namespace string) string {
	c.Helper()
	return c.do("", "-n", namespace, "get", "events", "--field-selector=reason=FailedCreate",
		`-o=jsonpath={range .items[*]}{.message}{"\n"}{end}`)
}

// requireKept fails if a value is not part of what Kubernetes has stored.
func requireKept(t *testing.T, path string, want, got any) {
	t.Helper()
	switch want := want.(type) {
	case map[string]any:
		stored, _ := got.(map[string]any)
		for key, value := range want {
			requireKept(t, path+"."+key, value, stored[key])
		}
	case []any:
		require.Len(t, got, len(want), path)
		for i, value := range want {
			requireKept(t, fmt.Sprintf("%s[%d]", path, i), value, got.([]any)[i])
		}
	default:
		require.Equal(t, want, got, path)
	}
}

// Clusters accept the chart and the manifests, with the values that deploy/README.md lists for them. There are no
// nodes.
func TestManifests_AcceptedByClusters(t *testing.T) {
	c := startControlPlane(t)
	for module, files := range definitions {
		for _, file := range files {
			c.do("", "apply", "--server-side", "-f", filepath.Join(download(t, module), file))
		}
	}
	c.do("", "create", "priorityclass", "high", "--value=1")
	readme, err := os.ReadFile("../../deploy/README.md")
	require.NoError(t, err)

	// Each namespace has the "restricted" Pod Security level and a quota.
	const restricted = "pod-security.kubernetes.io/enforce=restricted"
	byFile := make(map[string][]object)
	for _, o := range manifests(t) {
		file := o.file
		if !strings.HasPrefix(file, "chart") {
			file = "manifests"
		}
		byFile[file] = append(byFile[file], o)
	}
	for i, file := range slices.Sorted(maps.Keys(byFile)) {
		t.Run(file, func(t *testing.T) {
			c, name := &controlPlane{t, c.kubectl, c.kubeconfig}, fmt.Sprint("restricted-", i)
			c.namespace(name, restricted)
			c.accepts(name, byFile[file])
		})
	}

	// Flux adds the commit to the version of a chart that it reads from Git.
	t.Run("Flux", func(t *testing.T) {
		c, folder := &controlPlane{t, c.kubectl, c.kubeconfig}, t.TempDir()
		require.NoError(t, os.CopyFS(folder, os.DirFS("../../deploy/chart")))
		about, err := os.ReadFile(filepath.Join(folder, "Chart.yaml"))
		require.NoError(t, err)
		about = regexp.MustCompile(`(?m)^version: .*`).ReplaceAll(about, []byte("$0+a1b2c3d4e5f6"))
		require.NoError(t, os.WriteFile(filepath.Join(folder, "Chart.yaml"), about, 0o600))
		c.namespace("flux", restricted)
		c.accepts("flux", documents(t, "chart of Flux", helm(t, "template", "shop", folder, withoutPolicy)))
	})

	t.Run("OpenShift", func(t *testing.T) {
		c := &controlPlane{t, c.kubectl, c.kubeconfig}
		c.do("", "apply", "-f", "testdata/openshift.yaml")
		values := regexp.MustCompile("(?m)^\\| .*OpenShift.* \\| `(.*)` \\|$").FindSubmatch(readme)
		require.NotNil(t, values)
		file := filepath.Join(t.TempDir(), "values.yaml")
		require.NoError(t, os.WriteFile(file, values[1], 0o600))
		edit := regexp.MustCompile(`(?m)^sed -i\.orig ('.*') deploy/kubernetes/\*\.yaml$`).FindSubmatch(readme)
		require.NotNil(t, edit)
		concatenate := "sed -s -e '1i ---' -e " + string(edit[1]) + " ../../deploy/kubernetes/[!k]*.yaml"
		edited, err := testkit.Command("sh", "-c", concatenate).Output()
		require.NoError(t, err)
		c.namespace("openshift", restricted, "openshift=true")
		c.accepts("openshift", append(chart(t, "--values="+file), documents(t, "edited", string(edited))...))

		c.namespace("openshift-without-values", "openshift=true")
		c.do(helm(t, "template", "shop", "../../deploy/chart", withoutPolicy),
			"-n", "openshift-without-values", "apply", "-f", "-")
		require.Eventually(t, func() bool {
			return strings.Contains(c.rejections("openshift-without-values"), "assigns the ids")
		}, time.Minute, 200*time.Millisecond, "otherwise the values would not be needed")
	})
}

// Helm installs the chart that "make snapshot" has packaged, and the cluster creates its pods.
func TestChart_InstallsFromRelease(t *testing.T) {
	dist := os.Getenv("TENURE_SNAPSHOT")
	if dist == "" {
		t.Skip("run make snapshot")
	}
	charts, err := filepath.Glob(filepath.Join(dist, "tenure-*.tgz"))
	require.NoError(t, err)
	require.Len(t, charts, 1)
	c := startControlPlane(t)
	c.namespace("shop", "pod-security.kubernetes.io/enforce=restricted")
	helm(t, "install", "shop", charts[0], withoutPolicy, "--namespace=shop", "--kubeconfig="+c.kubeconfig)
	require.Eventually(t, func() bool {
		pods := c.do("", "-n", "shop", "get", "pods", "-o", "name")
		return strings.Count(pods, "shop-fleet-") == 3 && strings.Count(pods, "shop-monitor-") == 1
	}, time.Minute, 200*time.Millisecond)
}
