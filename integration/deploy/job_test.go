package deploy

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	batch "k8s.io/api/batch/v1"
	core "k8s.io/api/core/v1"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// The pods of the example job handle each part once, and exit with the codes in the Job's failure policy.
func TestManifests_JobHandlesEachPartOnce(t *testing.T) {
	all := manifests(t)
	at := slices.IndexFunc(all, func(o object) bool { return o.Kind == "Job" && o.Metadata.Name == "invoices" })
	require.GreaterOrEqual(t, at, 0)
	job := decode[batch.Job](t, all[at]).Spec
	require.Nil(t, job.Completions, "the pods decide when the job is complete")
	pod := job.Template.Spec
	require.Equal(t, core.RestartPolicyNever, pod.RestartPolicy, "required by the failure policy")
	flags := flagsOf(pod.Containers[0].Args)
	ttl := flags.ttl(t)
	require.Greater(t, time.Duration(*pod.TerminationGracePeriodSeconds)*time.Second,
		flags.duration(t, "drain-timeout")+ttl+ttl/10)

	tenure, endpoints := build(t), strings.Join(etcdtest.Start(t, etcdtest.Defaults).Endpoints(), ",")
	worker, sent := filepath.Join(t.TempDir(), "worker"), filepath.Join(t.TempDir(), "sent")
	run := func(run, script string) (statuses []int) {
		require.NoError(t, os.WriteFile(worker, []byte("#!/bin/sh\n"+script), 0o700)) //nolint:gosec // It must be executable.
		pods := make([]*exec.Cmd, *job.Parallelism)
		logs := make([]bytes.Buffer, len(pods))
		for i := range pods {
			args := slices.Clone(pod.Containers[0].Args)
			args[len(args)-1] = worker
			for n := range args {
				args[n] = strings.NewReplacer("$(JOB_NAME)", job.Template.Labels["app.kubernetes.io/name"], "$(RUN)", run,
					"$(POD_NAME)", run+string(rune('a'+i))).Replace(args[n])
			}
			pods[i] = testkit.Command(tenure, args...)
			pods[i].Env = []string{"PATH=" + os.Getenv("PATH"), "TENURE_ENDPOINTS=" + endpoints, "SENT=" + sent}
			pods[i].Stderr = &logs[i]
			require.NoError(t, pods[i].Start())
		}
		for i, p := range pods {
			_ = p.Wait() // The result is in ProcessState.
			statuses = append(statuses, p.ProcessState.ExitCode())
			if t.Failed() {
				t.Logf("%s", logs[i].String())
			}
		}
		return statuses
	}
	const send = `echo "$TENURE_WORKER_PARTITION" >>"$SENT"`
	requireSent := func(want ...string) {
		t.Helper()
		text, err := os.ReadFile(sent)
		require.NoError(t, err)
		require.NoError(t, os.Remove(sent))
		parts := strings.Fields(string(text))
		slices.Sort(parts)
		require.Equal(t, want, parts)
	}
	// A pod's RUN is its Job's UID, which differs between Jobs of the same name.
	envOf := func(name string) string {
		return pod.Containers[0].Env[slices.IndexFunc(pod.Containers[0].Env, func(e core.EnvVar) bool {
			return e.Name == name
		})].ValueFrom.FieldRef.FieldPath
	}
	require.Equal(t, "metadata.labels['"+batch.ControllerUidLabel+"']", envOf("RUN"))
	for _, uid := range []string{"may", "june"} {
		require.Equal(t, []int{0, 0, 0}, run(uid, send))
		requireSent("africa", "asia", "eu", "oceania", "us")
	}

	rule := job.PodFailurePolicy.Rules[1]
	require.Equal(t, batch.PodFailurePolicyActionFailJob, rule.Action)
	pod.Containers[0].Args = slices.Insert(pod.Containers[0].Args, 1, "--max-attempts=1")
	failed := int(rule.OnExitCodes.Values[0])
	require.Equal(t, []int{failed, failed, failed}, run("july", `[ "$TENURE_WORKER_PARTITION" != us ]`))
	require.Equal(t, []int{failed, failed, failed}, run("july", send))

	pod.Containers[0].Args = slices.Insert(pod.Containers[0].Args, 1, "--retry-failed")
	require.Equal(t, []int{0, 0, 0}, run("july", send))
	requireSent("us")
}
