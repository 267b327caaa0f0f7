package e2e

import (
	"fmt"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"sigs.k8s.io/yaml"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// manifestArgs returns the flags of "tenure run" in the StatefulSet of deploy/kubernetes.
func manifestArgs(t *testing.T) []string {
	t.Helper()
	text, err := os.ReadFile("../../../deploy/kubernetes/statefulset.yaml")
	require.NoError(t, err)
	for document := range strings.SplitSeq(string(text), "\n---\n") {
		var object struct {
			Kind string `json:"kind"`
			Spec struct {
				Template struct {
					Spec struct {
						Containers []struct {
							Args []string `json:"args"`
							Env  []struct {
								Name  string `json:"name"`
								Value string `json:"value"`
							} `json:"env"`
						} `json:"containers"`
					} `json:"spec"`
				} `json:"template"`
			} `json:"spec"`
		}
		require.NoError(t, yaml.Unmarshal([]byte(document), &object))
		if object.Kind == "StatefulSet" {
			args := object.Spec.Template.Spec.Containers[0].Args
			end := slices.Index(args, "--")
			require.Equal(t, []string{"run", "--group=orders/billing"}, args[:2])
			require.Positive(t, end)
			flags := args[2:end]
			for _, variable := range object.Spec.Template.Spec.Containers[0].Env {
				switch name := strings.TrimPrefix(variable.Name, "TENURE_"); name {
				case "OWNER_ID", "DRAIN_TIMEOUT", "LOG_FORMAT":
					flags = append(flags, "--"+strings.ToLower(strings.ReplaceAll(name, "_", "-"))+"="+variable.Value)
				}
			}
			return flags
		}
	}
	t.Fatal("there is no StatefulSet")
	return nil
}

// pod is a process with the flags of the manifest.
type pod struct {
	*runner

	name, address string
}

// slowly is the pause for a dozen beaters. Each starts a process per beat, and other tests run at the same time.
const slowly = "0.3"

// startPod starts a pod and waits until it is ready.
func (f *fleet) startPod(name string, manifest []string) pod {
	f.t.Helper()
	p := f.launchPod(name, manifest, "sh", "-c", beater)
	require.Eventually(f.t, func() bool { return p.probe("readyz") == http.StatusOK }, time.Minute, 20*time.Millisecond,
		"%s is ready", name)
	return p
}

// launchPod starts a pod with a program for its workers.
func (f *fleet) launchPod(name string, manifest []string, program ...string) pod {
	f.t.Helper()
	address := etcdtest.FreeAddress(f.t)
	args := make([]string, len(manifest))
	for i, arg := range manifest {
		args[i] = strings.ReplaceAll(arg, "$(POD_NAME)", name)
	}
	args = slices.Concat(args, []string{"--metrics-addr", address, "--ttl", f.ttl.String(),
		"--partitions", strconv.Itoa(len(f.ids)), "--"}, program)
	return pod{f.run(args...), name, address}
}

// probe returns the HTTP status of a path, or 0 without an answer.
func (p pod) probe(path string) int {
	response, err := http.Get("http://" + p.address + "/" + path)
	if err != nil {
		return 0
	}
	_ = response.Body.Close()
	return response.StatusCode
}

// term stops a pod with SIGTERM, like the kubelet, and waits until it has exited.
func (p pod) term() {
	p.t.Helper()
	p.signal(syscall.SIGTERM)
	require.NoError(p.t, p.ended(), p.name)
}

// settled waits until the given number of pods own equal shares of the partitions.
func (f *fleet) settled(pods int) {
	f.t.Helper()
	require.Eventually(f.t, func() bool {
		shares := f.shares()
		owned, least := 0, len(f.ids)
		for _, n := range shares {
			owned, least = owned+n, min(least, n)
		}
		return len(shares) == pods && owned == len(f.ids) && least == len(f.ids)/pods
	}, time.Minute, 50*time.Millisecond, "%d pods share the partitions", pods)
}

// ownersOverTime returns the successive owners of each partition, from the history in etcd.
func (f *fleet) ownersOverTime() map[string][]string {
	f.t.Helper()
	client := etcdtest.NewClient(f.t, strings.Split(f.endpoints, ","))
	const prefix = "/tenure/v1/local/orders/billing/ownership/"
	now, err := client.Get(f.t.Context(), prefix, clientv3.WithPrefix())
	require.NoError(f.t, err)
	owners := make(map[string][]string)
	for resp := range client.Watch(f.t.Context(), prefix, clientv3.WithPrefix(), clientv3.WithRev(1)) {
		require.NoError(f.t, resp.Err())
		require.NotEmpty(f.t, resp.Events)
		for _, e := range resp.Events {
			if e.Type != clientv3.EventTypePut {
				continue
			}
			var record struct {
				OwnerID string `json:"owner_id"`
			}
			require.NoError(f.t, yaml.Unmarshal(e.Kv.Value, &record))
			id := path.Base(string(e.Kv.Key))
			if before := owners[id]; len(before) == 0 || before[len(before)-1] != record.OwnerID {
				owners[id] = append(before, record.OwnerID)
			}
		}
		if last := resp.Events[len(resp.Events)-1].Kv.ModRevision; last >= latestOf(now) {
			return owners
		}
	}
	f.t.Fatal("the watch of the history ended early")
	return nil
}

// latestOf returns the highest revision of the records.
func latestOf(resp *clientv3.GetResponse) int64 {
	var latest int64
	for _, kv := range resp.Kvs {
		latest = max(latest, kv.ModRevision)
	}
	return latest
}

// If pods keep their names, a rolling restart moves no partition.
func TestRollout_StatefulSetMovesNoPartition(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes seconds of CPU time.
	t.Parallel()
	manifest := manifestArgs(t)
	f := newFleet(t, 12)
	f.pause = slowly
	var pods []pod
	for i := range 3 {
		pods = append(pods, f.startPod(fmt.Sprintf("billing-%d", i), manifest))
	}
	f.settled(3)
	fences := f.awaitBeats(nil)
	before := f.ownersOverTime()
	for i := range slices.Backward(pods) { // a StatefulSet has the same order
		pods[i].term()
		pods[i] = f.startPod(pods[i].name, manifest)
	}
	f.awaitBeats(fences)
	require.Equal(t, before, f.ownersOverTime(), "every partition stayed with its owner")
	f.endAll(pods)
	f.requireOneAtATime()
	f.requireCountsOn()
}

// If pods get new names, a rolling restart moves each partition at most once per pod.
func TestRollout_DeploymentBoundsMoves(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes seconds of CPU time.
	t.Parallel()
	manifest := slices.DeleteFunc(manifestArgs(t), func(arg string) bool { return strings.HasPrefix(arg, "--grace") })
	f := newFleet(t, 12)
	f.pause = slowly
	var pods []pod
	for i := range 3 {
		pods = append(pods, f.startPod(fmt.Sprintf("old-%d", i), manifest))
	}
	f.settled(3)
	f.awaitBeats(nil)
	before := f.ownersOverTime()
	for i := range pods {
		next := f.startPod(fmt.Sprintf("new-%d", i), manifest) // maxSurge: 1
		f.settled(4)                                           // minReadySeconds
		pods[i].term()
		pods[i] = next
		f.settled(3)
		after := f.ownersOverTime()
		for id, owners := range after {
			require.LessOrEqual(t, len(owners), len(before[id])+1, "partition %s moved %v", id, owners)
		}
		before = after
	}
	f.awaitBeats(nil)
	f.endAll(pods)
	f.requireOneAtATime()
	f.requireCountsOn()
}

// endAll stops all pods at the same time and checks that their last checkpoints are stored.
func (f *fleet) endAll(pods []pod) {
	f.t.Helper()
	for _, p := range pods {
		p.signal(syscall.SIGTERM)
	}
	for _, p := range pods {
		require.NoError(f.t, p.ended(), p.name)
	}
	for _, id := range f.ids {
		beats := f.read(id)
		shown := f.operate("partition show orders/billing " + id + " -o json")
		require.Contains(f.t, shown.stdout, fmt.Sprintf(`"sequence_number": %d`, beats[len(beats)-1].n),
			filepath.Join(f.beats, id))
	}
}

// A rollout continues when the new pod is ready. A pod whose program always fails never becomes ready, not even after
// a drain has moved its partitions back to the old pods.
func TestRollout_FailingPodNeverBecomesReady(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()
	manifest := manifestArgs(t)
	f := newFleet(t, 4)
	f.pause = slowly
	old := f.startPod("old", manifest)
	f.settled(1)
	next := f.launchPod("new", manifest, "false")
	next.logged("handler failed", 4)
	f.operate("member drain orders/billing new").require(t, exitOK)
	f.settled(1)
	require.Equal(t, http.StatusServiceUnavailable, next.probe("readyz"))
	require.Equal(t, http.StatusOK, old.probe("readyz"))
	f.endAll([]pod{old, next})
}

// If workers always fail, all commands show the problem.
func TestCommands_ShowFailingWorkers(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()
	f := newFleet(t, 2)
	r := f.run("--", "sh", "-c", "exit 3")
	r.logged("handler failed", 4)
	require.Eventually(t, func() bool {
		return strings.Count(f.operate("partition list orders/billing").stdout, "FAILING") == len(f.ids)
	}, time.Minute, 100*time.Millisecond)
	require.Contains(t, f.operate("partition show orders/billing 1").stdout,
		"partition 1 is failing: the worker failed: exit status 3")
	problem := f.operate("doctor")
	require.Equal(t, exitFailure, problem.status)
	require.Contains(t, problem.stdout, "PROBLEM  local/orders/billing: partitions 0 1 are failing: ")
	r.signal(syscall.SIGTERM)
	require.NoError(t, r.ended())
}
