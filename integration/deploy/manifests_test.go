package deploy

import (
	stdjson "encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	certmanager "github.com/cert-manager/cert-manager/pkg/apis/certmanager/v1"
	monitoring "github.com/prometheus-operator/prometheus-operator/pkg/apis/monitoring/v1"
	"github.com/santhosh-tekuri/jsonschema/v6"
	"github.com/stretchr/testify/require"
	apps "k8s.io/api/apps/v1"
	batch "k8s.io/api/batch/v1"
	core "k8s.io/api/core/v1"
	networking "k8s.io/api/networking/v1"
	policy "k8s.io/api/policy/v1"
	"sigs.k8s.io/json"
	"sigs.k8s.io/yaml"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/internal/defaults"
)

// schemas is the module with Kubernetes' OpenAPI documents, and schemasRelease the release of Kubernetes.
const (
	schemas        = "sigs.k8s.io/kubectl-validate@v0.0.4"
	schemasRelease = "1.30"
	kedaModule     = "github.com/kedacore/keda/v2@v2.20.2"
)

// object is one document of a manifest.
type object struct {
	APIVersion string `json:"apiVersion"`
	Kind       string `json:"kind"`
	Metadata   struct {
		Name string `json:"name"`
	} `json:"metadata"`

	file string
	text []byte
}

func (o object) String() string { return o.file + ": " + o.Kind + " " + o.Metadata.Name }

// manifests returns all documents of all manifests, and the chart's output with several settings.
func manifests(t *testing.T) []object {
	t.Helper()
	files, err := filepath.Glob("../../deploy/kubernetes/*.yaml")
	require.NoError(t, err)
	require.NotEmpty(t, files)
	var objects []object
	for _, file := range files {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		if filepath.Base(file) != kustomization {
			objects = append(objects, documents(t, filepath.Base(file), string(text))...)
		}
	}
	for _, settings := range [][]string{{}, {
		"--set=fleet.args={run,--group=orders/billing,--partitions=64}", "--set=fleet.program={/usr/local/bin/worker}",
	}, {"--values=testdata/everything.yaml"}} {
		objects = append(objects, chart(t, settings...)...)
	}
	return objects
}

// withoutPolicy states the value that the chart requires. Later settings override it.
const withoutPolicy = "--values=testdata/open.yaml"

// chart returns the chart's output.
func chart(t *testing.T, settings ...string) []object {
	t.Helper()
	args := append([]string{"template", "shop", "../../deploy/chart", withoutPolicy}, settings...)
	return documents(t, fmt.Sprint("chart ", settings), helm(t, args...))
}

const kustomization = "kustomization.yaml"

func documents(t *testing.T, file, text string) (objects []object) {
	t.Helper()
	for document := range strings.SplitSeq(strings.TrimPrefix(text, "---\n"), "\n---\n") {
		o := object{file: file, text: []byte(document)}
		require.NoError(t, yaml.Unmarshal(o.text, &o), file)
		objects = append(objects, o)
	}
	return objects
}

// decode decodes an object, and fails if it has unknown fields.
func decode[T any](t *testing.T, o object) T {
	t.Helper()
	var into T
	require.NoError(t, decodeStrictly(o.text, &into), o)
	return into
}

// decodeStrictly decodes like the API server: it rejects unknown fields and is case-sensitive.
func decodeStrictly(text []byte, into any) error {
	asJSON, err := yaml.YAMLToJSONStrict(text)
	if err != nil {
		return err
	}
	strict, err := json.UnmarshalStrict(asJSON, into)
	return errors.Join(append(strict, err)...)
}

// The API server would accept each manifest: there are no unknown or missing fields and no invalid values.
func TestManifests_AreValid(t *testing.T) {
	known := map[string]struct {
		document, definition string
		strict               func(*testing.T, object)
	}{
		"Service":             {"api/v1", "api.core.v1.Service", decodeAs[core.Service]},
		"StatefulSet":         {"apis/apps/v1", "api.apps.v1.StatefulSet", decodeAs[apps.StatefulSet]},
		"Deployment":          {"apis/apps/v1", "api.apps.v1.Deployment", decodeAs[apps.Deployment]},
		"Job":                 {"apis/batch/v1", "api.batch.v1.Job", decodeAs[batch.Job]},
		"CronJob":             {"apis/batch/v1", "api.batch.v1.CronJob", decodeAs[batch.CronJob]},
		"PodDisruptionBudget": {"apis/policy/v1", "api.policy.v1.PodDisruptionBudget", decodeAs[policy.PodDisruptionBudget]},
		"ServiceAccount":      {"api/v1", "api.core.v1.ServiceAccount", decodeAs[core.ServiceAccount]},
		"ConfigMap":           {"api/v1", "api.core.v1.ConfigMap", decodeAs[core.ConfigMap]},
		"Ingress":             {"apis/networking.k8s.io/v1", "api.networking.v1.Ingress", decodeAs[networking.Ingress]},
		"PersistentVolumeClaim": {
			"api/v1", "api.core.v1.PersistentVolumeClaim", decodeAs[core.PersistentVolumeClaim],
		},
		"NetworkPolicy": {
			"apis/networking.k8s.io/v1", "api.networking.v1.NetworkPolicy", decodeAs[networking.NetworkPolicy],
		},
		"ServiceMonitor": {strict: decodeAs[monitoring.ServiceMonitor]}, // not part of Kubernetes
		"PrometheusRule": {strict: decodeAs[monitoring.PrometheusRule]},
		"ScaledObject":   {strict: validateScaledObject},
		"Issuer":         {strict: decodeAs[certmanager.Issuer]},
		"Certificate":    {strict: decodeAs[certmanager.Certificate]},
	}
	folder := schemaFolder(t)
	seen := make(map[string]bool)
	for _, o := range manifests(t) {
		seen[o.Kind] = true
		kind, ok := known[o.Kind]
		require.True(t, ok, "no schema is known for %s", o)
		kind.strict(t, o)
		if kind.document != "" {
			schema := compile(t, filepath.Join(folder, kind.document+".json"), kind.definition)
			require.NoError(t, schema.Validate(generic(t, o.text)), o)
		}
	}
	require.ElementsMatch(t, slices.Collect(maps.Keys(known)), slices.Collect(maps.Keys(seen)))
}

// validateScaledObject checks an object against the definition in KEDA's module, and its trigger against KEDA's list of
// parameters.
func validateScaledObject(t *testing.T, o object) {
	t.Helper()
	folder := download(t, kedaModule)
	text, err := os.ReadFile(filepath.Join(folder, "schema/generated/scalers-schema.json"))
	require.NoError(t, err)
	var known struct {
		Scalers []struct {
			Type       string
			Parameters []struct {
				Name, Default string
				Optional      bool
			}
		}
	}
	require.NoError(t, stdjson.Unmarshal(text, &known))
	trigger := triggerOf(t, o)
	for _, scaler := range known.Scalers {
		if scaler.Type != trigger.Type {
			continue
		}
		for _, parameter := range scaler.Parameters {
			if !parameter.Optional && parameter.Default == "" {
				require.Contains(t, trigger.Metadata, parameter.Name)
			}
			delete(trigger.Metadata, parameter.Name)
		}
		require.Empty(t, trigger.Metadata, "KEDA does not know these parameters")
		trigger.Type = ""
	}
	require.Empty(t, trigger.Type, "KEDA does not know this trigger")

	text, err = os.ReadFile(filepath.Join(folder, "config/crd/bases/keda.sh_scaledobjects.yaml"))
	require.NoError(t, err)
	var definition struct {
		Spec struct {
			Versions []struct {
				Schema struct{ OpenAPIV3Schema stdjson.RawMessage }
			}
		}
	}
	require.NoError(t, yaml.Unmarshal(text, &definition))
	compiler := jsonschema.NewCompiler()
	require.NoError(t, compiler.AddResource("scaledobject.json",
		generic(t, definition.Spec.Versions[0].Schema.OpenAPIV3Schema)))
	schema, err := compiler.Compile("scaledobject.json")
	require.NoError(t, err)
	require.NoError(t, schema.Validate(generic(t, o.text)), o)
}

// trigger tells KEDA how to find out how many replicas a fleet needs.
type trigger struct {
	Type     string
	Metadata map[string]string
}

func triggerOf(t *testing.T, o object) trigger {
	t.Helper()
	var scaled struct{ Spec struct{ Triggers []trigger } }
	require.NoError(t, yaml.Unmarshal(o.text, &scaled))
	require.Len(t, scaled.Spec.Triggers, 1)
	return scaled.Spec.Triggers[0]
}

// The generated manifests match the chart.
func TestManifests_MatchChart(t *testing.T) {
	program, err := installHelm()
	require.NoError(t, err)
	folder := t.TempDir()
	generate := testkit.Command("../../deploy/generate.sh", folder)
	generate.Env = append(os.Environ(), "HELM="+program)
	out, err := generate.CombinedOutput()
	require.NoError(t, err, "%s", out)
	files, err := os.ReadDir(folder)
	require.NoError(t, err)
	require.Len(t, files, 5)
	for _, file := range files {
		want, err := os.ReadFile(filepath.Join(folder, file.Name()))
		require.NoError(t, err)
		got, err := os.ReadFile(filepath.Join("../../deploy/kubernetes", file.Name()))
		require.NoError(t, err)
		require.Equal(t, string(want), string(got), "%s is out of date: run make manifests", file.Name())
	}
}

// The kustomization lists only existing manifests, and mentions all of them.
func TestManifests_MatchKustomization(t *testing.T) {
	text, err := os.ReadFile("../../deploy/kubernetes/" + kustomization)
	require.NoError(t, err)
	var listed struct{ Resources []string }
	require.NoError(t, yaml.Unmarshal(text, &listed))
	require.NotEmpty(t, listed.Resources)
	for _, file := range listed.Resources {
		require.FileExists(t, "../../deploy/kubernetes/"+file)
	}
	files, err := filepath.Glob("../../deploy/kubernetes/*.yaml")
	require.NoError(t, err)
	for _, file := range files {
		if filepath.Base(file) != kustomization {
			require.Contains(t, string(text), filepath.Base(file))
		}
	}
}

func decodeAs[T any](t *testing.T, o object) {
	t.Helper()
	decode[T](t, o)
}

// The checks find errors in manifests.
func TestManifests_ValidationDetectsErrors(t *testing.T) {
	folder := schemaFolder(t)
	schema := compile(t, filepath.Join(folder, "apis/apps/v1.json"), "api.apps.v1.StatefulSet")
	for _, o := range manifests(t) {
		if o.Kind != "StatefulSet" || o.Metadata.Name != "workers-fleet" {
			continue
		}
		wrong := regexp.MustCompile(`(?m)^  selector:\n(    .*\n)+`).ReplaceAllString(string(o.text), "")
		require.NotEqual(t, string(o.text), wrong)
		require.ErrorContains(t, schema.Validate(generic(t, []byte(wrong))), "selector")
		wrong = strings.Replace(string(o.text), "replicas: 3", "replicas: many", 1)
		require.Error(t, schema.Validate(generic(t, []byte(wrong))))
		var typed apps.StatefulSet
		wrong = strings.Replace(string(o.text), "serviceName", "servicename", 1)
		require.ErrorContains(t, decodeStrictly([]byte(wrong), &typed), "servicename")
		return
	}
	t.Fatal("the manifests have no StatefulSet workers-fleet")
}

// schemaFolder returns the folder with Kubernetes' OpenAPI documents.
func schemaFolder(t *testing.T) string {
	t.Helper()
	return filepath.Join(download(t, schemas), "pkg/openapiclient/builtins", schemasRelease)
}

// download returns the folder with the files of a module.
func download(t *testing.T, module string) string {
	t.Helper()
	command := testkit.Command("go", "mod", "download", "-json", module)
	command.Dir = t.TempDir() // outside of this module, which does not depend on it
	out, err := command.Output()
	require.NoError(t, err, "%s", out)
	var found struct{ Dir string }
	require.NoError(t, stdjson.Unmarshal(out, &found))
	return found.Dir
}

func compile(t *testing.T, file, definition string) *jsonschema.Schema {
	t.Helper()
	schema, err := jsonschema.NewCompiler().Compile(file + "#/components/schemas/io.k8s." + definition)
	require.NoError(t, err)
	return schema
}

// generic returns a document in the form that the validator needs.
func generic(t *testing.T, text []byte) any {
	t.Helper()
	asJSON, err := yaml.YAMLToJSON(text)
	require.NoError(t, err)
	value, err := jsonschema.UnmarshalJSON(strings.NewReader(string(asJSON)))
	require.NoError(t, err)
	return value
}

// workload is the common part of a StatefulSet and a Deployment.
type workload struct {
	object

	selector map[string]string
	template core.PodTemplateSpec
}

func workloads(t *testing.T) (all []workload, services []core.Service, budgets []policy.PodDisruptionBudget) {
	t.Helper()
	for _, o := range manifests(t) {
		switch o.Kind {
		case "StatefulSet":
			s := decode[apps.StatefulSet](t, o)
			all = append(all, workload{o, s.Spec.Selector.MatchLabels, s.Spec.Template})
		case "Deployment":
			d := decode[apps.Deployment](t, o)
			all = append(all, workload{o, d.Spec.Selector.MatchLabels, d.Spec.Template})
		case "Service":
			services = append(services, decode[core.Service](t, o))
		case "PodDisruptionBudget":
			budgets = append(budgets, decode[policy.PodDisruptionBudget](t, o))
		}
	}
	require.Len(t, all, 10)
	return all, services, budgets
}

// isFleet reports whether the pods are members of a group.
func (w workload) isFleet() bool {
	args := w.template.Spec.Containers[0].Args
	return args[0] == "run" || args[0] == "consume"
}

// The manifests are consistent with each other. The API server does not check this.
func TestManifests_AreConsistent(t *testing.T) {
	all, services, budgets := workloads(t)
	for _, w := range all {
		labels, spec := w.template.Labels, w.template.Spec
		require.Equal(t, w.selector, labels, w)
		require.True(t, slices.ContainsFunc(services, func(s core.Service) bool {
			return s.Name == w.Metadata.Name && maps.Equal(s.Spec.Selector, labels) &&
				s.Spec.Ports[0].TargetPort.StrVal == spec.Containers[0].Ports[0].Name &&
				s.Labels["app.kubernetes.io/part-of"] == "tenure"
		}), "%s has no service for Prometheus", w)
		require.True(t, *spec.SecurityContext.RunAsNonRoot)
		require.Equal(t, spec.Volumes[0].Name, spec.Containers[0].VolumeMounts[len(spec.Containers[0].VolumeMounts)-
			len(spec.Volumes)].Name)
		if !w.isFleet() {
			continue
		}
		at := slices.IndexFunc(budgets, func(b policy.PodDisruptionBudget) bool {
			return maps.Equal(b.Spec.Selector.MatchLabels, labels)
		})
		require.GreaterOrEqual(t, at, 0, "%s has no disruption budget", w)
		require.Equal(t, new(policy.AlwaysAllow), budgets[at].Spec.UnhealthyPodEvictionPolicy,
			"%s: a node can be drained while etcd is away", w)
		apart := spec.Affinity.PodAntiAffinity.PreferredDuringSchedulingIgnoredDuringExecution[0].PodAffinityTerm
		require.Equal(t, labels, apart.LabelSelector.MatchLabels, w)

		c := spec.Containers[0]
		flags := flagsOf(c.Args)
		for name, value := range variablesOf(c) { // The chart sets variables instead of flags.
			if flag, ours := strings.CutPrefix(name, "TENURE_"); ours {
				flags[strings.ToLower(strings.ReplaceAll(flag, "_", "-"))] = value
			}
		}
		drain, ttl := flags.duration(t, "drain-timeout"), flags.ttl(t)
		ending := drain + max(ttl/10, 200*time.Millisecond) + ttl
		require.Greater(t, time.Duration(*spec.TerminationGracePeriodSeconds)*time.Second, ending,
			"%s: the drain, the stop timeout and the revoking of the lease", w)
		require.Equal(t, fmt.Sprintf(":%d", c.Ports[0].ContainerPort), flags["metrics-addr"], w)
		require.Equal(t, "$(POD_NAME)", flags["owner-id"], w)
		require.Equal(t, "/healthz", c.LivenessProbe.HTTPGet.Path)
		require.Equal(t, "/readyz", c.ReadinessProbe.HTTPGet.Path)
		require.Greater(t, c.LivenessProbe.TimeoutSeconds, int32(5), "a busy member needs time to respond")
		for _, probe := range []*core.Probe{c.LivenessProbe, c.ReadinessProbe} {
			require.Equal(t, c.Ports[0].Name, probe.HTTPGet.Port.StrVal)
		}
		for _, e := range c.Env {
			if strings.HasPrefix(e.Value, "/") && e.Name != "TENURE_PREFIX" {
				require.True(t, slices.ContainsFunc(c.VolumeMounts, func(m core.VolumeMount) bool {
					return m.MountPath == filepath.Dir(e.Value)
				}), e.Name)
			}
		}
	}
}

type flags map[string]string

func flagsOf(args []string) flags {
	found := make(flags)
	for _, arg := range args {
		if arg == "--" {
			break
		}
		name, value, _ := strings.Cut(strings.TrimPrefix(arg, "--"), "=")
		found[name] = value
	}
	return found
}

func (f flags) duration(t *testing.T, name string) time.Duration {
	t.Helper()
	d, err := time.ParseDuration(f[name])
	require.NoError(t, err, name)
	return d
}

// ttl returns the TTL of leases on an etcd with the default election timeout.
func (f flags) ttl(t *testing.T) time.Duration {
	t.Helper()
	if _, given := f["ttl"]; !given {
		return defaults.MinLeaseTTL
	}
	return f.duration(t, "ttl")
}

// The command accepts the arguments and the environment of the manifests. The only error is that there is no etcd.
func TestManifests_PassValidArguments(t *testing.T) {
	tenure := build(t)
	all, _, _ := workloads(t)
	for _, w := range all {
		c := w.template.Spec.Containers[0]
		if c.Name == "etcd" {
			continue
		}
		args := slices.Clone(c.Args)
		for i := range args {
			switch {
			case args[i] == "/usr/local/bin/worker":
				args[i] = tenure // any existing program
			case strings.HasPrefix(args[i], "--metrics-addr"):
				args[i] = "--metrics-addr=127.0.0.1:0"
			}
			args[i] = strings.ReplaceAll(args[i], "$(POD_NAME)", "billing-0")
		}
		command := testkit.Command(tenure, args...)
		command.Env = []string{"HOME=" + t.TempDir(), "TENURE_DIAL_TIMEOUT=100ms", "EVENTHUB_CONNECTION_STRING=" +
			"Endpoint=sb://localhost:1;SharedAccessKeyName=n;SharedAccessKey=c2VjcmV0;UseDevelopmentEmulator=true"}
		for _, e := range c.Env {
			switch e.Name {
			case "TENURE_ENDPOINTS":
				command.Env = append(command.Env, "TENURE_ENDPOINTS=127.0.0.1:1")
			case "TENURE_METRICS_ADDR":
				command.Env = append(command.Env, "TENURE_METRICS_ADDR=127.0.0.1:0")
			case "TENURE_OWNER_ID", "TENURE_TTL", "TENURE_DRAIN_TIMEOUT", "TENURE_LOG_FORMAT":
				command.Env = append(command.Env, e.Name+"="+e.Value)
			}
		}
		out, err := command.CombinedOutput()
		failed, ok := errors.AsType[*exec.ExitError](err)
		require.True(t, ok, "%s: %v: %s", w, err, out)
		require.Equal(t, 3, failed.ExitCode(), "%s: %s", w, out)
	}
}

// build builds the command like "make build", and returns its path.
func build(t *testing.T) string {
	t.Helper()
	return program(t, "tenure", "../..", "./cmd/tenure")
}

// building is held while a program is built, because another test may need the same one.
var building sync.Mutex

// program builds a package as the module in dir requires it, and returns the path of the binary, bin/name. The go
// command links it again only after a change.
func program(t *testing.T, name, dir, pkg string) string {
	t.Helper()
	path, err := filepath.Abs(filepath.Join("../../bin", name))
	require.NoError(t, err)
	building.Lock()
	defer building.Unlock()
	out, err := testkit.Command("go", "build", "-C", dir, "-o", path, pkg).CombinedOutput()
	require.NoError(t, err, "%s", out)
	return path
}
