package e2e

import (
	"encoding/json"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
)

// The chart sets these flags through environment variables. Workers do not inherit them.
func TestFlags_MemberFlagsFromEnvironment(t *testing.T) {
	t.Setenv("TENURE_OWNER_ID", "pod-1")
	t.Setenv("TENURE_METRICS_ADDR", "localhost:0")
	f := newFleet(t, 1)
	f.run("--", "sh", "-c", `[ -z "$TENURE_OWNER_ID$TENURE_METRICS_ADDR" ] || exit 1; `+beater)
	f.awaitBeats(nil)
	listed := command(t, nil, "member", "list", "orders/billing", "--endpoints", f.endpoints)
	require.Contains(t, listed.stdout, "pod-1")

	invalid := map[string]string{"TENURE_TTL": "soon", "TENURE_DRAIN_TIMEOUT": "late"}
	for _, name := range []string{"run", "consume"} {
		args := []string{name, "--group", "orders/billing"}
		if name == "run" {
			args = append(args, "--", "true")
		}
		command(t, invalid, args...).require(t, int(problem.Usage), "TENURE_TTL is not", "TENURE_DRAIN_TIMEOUT is not")
	}
}

// Members report the version of their image, and their random owner ID starts with the host name.
func TestRun_MemberRecordHasVersionAndHost(t *testing.T) {
	t.Setenv("TENURE_PROGRAM_VERSION", "1.4.2")
	f := newFleet(t, 1)
	r := f.run("--", "sh", "-c", beater)
	f.awaitBeats(nil)
	listed := command(t, nil, "member", "list", "orders/billing", "-o", "json", "--endpoints", f.endpoints)
	listed.require(t, exitOK)
	var members []inspect.MemberView
	require.NoError(t, json.Unmarshal([]byte(listed.stdout), &members))
	require.Len(t, members, 1)
	host, err := os.Hostname()
	require.NoError(t, err)
	require.Equal(t, host, members[0].Host)
	require.Equal(t, r.Process.Pid, members[0].ProcessID)
	require.Equal(t, "1.4.2", members[0].ProgramVersion)
	require.Regexp(t, `-[a-z2-7]{12}$`, members[0].OwnerID)
	require.Equal(t, host[:1], members[0].OwnerID[:1])
}
