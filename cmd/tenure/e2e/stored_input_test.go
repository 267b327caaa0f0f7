package e2e

import (
	"context"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/groups"
)

// These tests plant harmless records, and check the rules of SECURITY.md for what leaves Tenure.

func TestRunJob_RefusesPlantedPartOutsideItsFolder(t *testing.T) {
	t.Parallel()

	// Another host has added part 2 a moment ago. Another client of the prefix has added a path.
	f := newFleet(t, 0)
	_, err := etcdtest.NewClient(t, []string{f.endpoints}).Put(t.Context(),
		"/tenure/v1/local/orders/billing/control/partitions", `{"partitions":["../private","2"]}`)
	require.NoError(t, err)

	job := f.start("run", "--group", "orders/billing", "--partition-ids", "0,1", "--on-exit", "finish", "--output", "raw",
		"--", "sh", "-c", `echo "$TENURE_WORKER_PARTITION"`)

	require.ElementsMatch(t, []string{"0", "1", "2"}, strings.Fields(job.remainingOutput()))
	require.Error(t, job.ended())
	require.Contains(t, job.stderr.String(), "1 of 4 parts have failed: ../private")
	require.Contains(t, job.stderr.String(), "not in this process's --partition-ids")
}

func TestCompletion_OffersNoShellSyntax(t *testing.T) {
	t.Parallel()

	offered := []string{"7", "2026-05-01T12:00:00Z", "münchen", "orders.csv@eu"}
	omitted := []string{"a;b", "a b", "$HOME", "a'b", "a*", "(a)", "~", "=a", "--force", "a\ab"}

	s := see(t)
	for _, id := range append(omitted, offered...) {
		s.put("/tenure/v1/local/clicks/billing/checkpoint/"+url.PathEscape(id), `{"sequence_number":1}`)
	}

	completed := completeInTime(t, []string{"partition", "--endpoints", s.endpoints, "show", "clicks/billing", ""})
	lines := strings.Split(strings.TrimSpace(completed.stdout), "\n")
	require.ElementsMatch(t, offered, lines[:len(lines)-1])
}

// An export has offsets and the errors of handlers, which may be confidential.
func TestCheckpointExport_KeepsFilePrivate(t *testing.T) {
	t.Parallel()

	file := filepath.Join(t.TempDir(), "billing.jsonl")
	require.NoError(t, os.WriteFile(file, nil, 0o600))
	see(t).command("checkpoint", "export", "orders/billing", file).require(t, exitOK)

	info, err := os.Stat(file)
	require.NoError(t, err)
	require.NotZero(t, info.Size())
	require.Equal(t, os.FileMode(0o600), info.Mode().Perm())
}

// No present member lists partition 3, which is reserved, or 4, which is paused. Only the group's list shows that they
// have not been removed.
func TestCheckpointDelete_RemovedNeedsWholeList(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // Each run of doctor takes 8 s.
	t.Parallel()

	s := see(t)
	s.put(billingKeys+"member/pod-2", `{"owner_id":"pod-2","lacks":["3","4"]}`)
	s.put(billingKeys+"member/pod-10", `{"owner_id":"pod-10","lacks":["3","4"]}`)
	s.put(billingKeys+"checkpoint/3", `{"sequence_number":7}`)
	s.put(billingKeys+"checkpoint/4", `{"sequence_number":7}`)
	s.put(billingKeys+"control/partitions/0", `{"partitions":["0","1","2"]}`)

	digest := groups.DigestPartitions([]string{"0", "1", "2", "3", "4"})
	for damage, head := range map[string]string{
		"a page is missing":     `{"partitions":[],"pages":2}`,
		"a page is too short":   `{"partitions":[],"pages":1,"digest":"` + digest + `"}`,
		"the list is partial":   `{"partitions":[],"pages":1,"partial":true}`,
		"the count is negative": `{"partitions":[],"pages":-1}`,
	} {
		s.put(billingKeys+"control/partitions", head)
		require.NotContains(t, s.command("doctor").stdout, "--removed", damage)

		s.operate("checkpoint delete orders/billing --removed").require(t, exitFailure, "corrupt or incomplete")
		require.NotEmpty(t, s.stored(billingKeys+"checkpoint/3"), damage)
		require.NotEmpty(t, s.stored(billingKeys+"checkpoint/4"), damage)
	}

	// The operator deletes the corrupt list, and the members have yet to write it again.
	_, err := s.client.Delete(t.Context(), billingKeys+"control/partitions")
	require.NoError(t, err)
	s.operate("checkpoint delete orders/billing --removed").require(t, exitFailure, "corrupt or incomplete")
}

func TestCheckpointDelete_RemovedNeedsWholeRecordOfAbandoned(t *testing.T) {
	t.Parallel()

	// acme has lost its last member, and another page of that record is damaged.
	s := see(t)
	s.put(billingKeys+"checkpoint/acme", `{"sequence_number":7}`)
	s.put(billingKeys+"control/abandoned/0", `{"partitions":["acme"]}`)
	s.put(billingKeys+"control/abandoned/1", `{`)
	s.put(billingKeys+"control/abandoned", `{"partitions":[],"pages":2,"counted":2}`)

	s.operate("partition remove orders/billing --abandoned").require(t, exitFailure, "corrupt or incomplete")
	s.operate("checkpoint delete orders/billing --removed").require(t, exitFailure, "corrupt or incomplete")
	require.NotEmpty(t, s.stored(billingKeys+"checkpoint/acme"))
}

func TestDoctor_ShortensAndEscapesAbandonedIDs(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // Its run of doctor takes 8 s.
	t.Parallel()

	s := see(t)
	s.put(billingKeys+"control/abandoned",
		`{"partitions":["a\u001b[2Jb","`+strings.Repeat("x", 200_000)+`"],"counted":2}`)

	shown := s.command("doctor").stdout
	require.Contains(t, shown, "last member")
	require.NotContains(t, shown, "\x1b")
	require.Less(t, len(shown), 20_000)
}

// The monitor's advice must not lead to a group of the same name under the operator's own prefix.
func TestMonitor_AdviceNamesItsPrefix(t *testing.T) {
	t.Parallel()

	s := see(t)
	const group = "/staging/local/orders/billing/"
	s.put(group+"control/partitions", `{"partitions":["1"]}`)
	s.put(group+"control/finished/1", `{"failed":true,"error":"exit status 1"}`)

	address := etcdtest.FreeAddress(t)
	(&fleet{t: t, endpoints: s.endpoints}).start("monitor", "--metrics-addr", address, "--prefix", "/staging")

	state := "http://" + address + "/state?group=local/orders/billing"
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, state, nil)
	require.NoError(t, err)
	request.Close = true

	var commands []string
	require.Eventually(t, func() bool {
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			return false
		}

		page, _ := io.ReadAll(response.Body)
		commands = regexp.MustCompile(`"command":"tenure [^"]*"`).FindAllString(string(page), -1)

		return response.Body.Close() == nil && len(commands) > 0
	}, time.Minute, 50*time.Millisecond)

	for _, command := range commands {
		require.Contains(t, command, "--prefix /staging")
	}
}

// The operator asks for a preview, and pastes the advice of the error.
func TestAdvice_KeepsDryRun(t *testing.T) {
	t.Parallel()

	s := see(t)
	s.put("/tenure/v1/local/orders/files/checkpoint/0", `{"sequence_number":5,"offset":"50"}`)
	s.put("/tenure/v1/local/orders/files/control/partitions", `{"partitions":["0","1"]}`)
	s.put("/tenure/v1/ns.servicebus.windows.net/clicks/audit/checkpoint/0", `{"sequence_number":5}`)

	for _, line := range []string{
		"checkpoint reset orders/files 0 --to sequence:3 --force",
		"checkpoint reset orders/files 0 --to latest",
		"checkpoint truncate orders/files 0 --after 3",
		"group delete clicks/audit",
	} {
		refused := s.command(strings.Fields(line + " --dry-run")...)
		advised := regexp.MustCompile(`(?m)^ +tenure .*`).FindString(refused.stderr)
		require.Equal(t, 1, strings.Count(advised, "--dry-run"), "%s advises %q", line, advised)
	}
}

// top truncates lines that are wider than the terminal. A command would lose a closing quote or a backslash that way.
func TestTop_ShowsNoTruncatedCommand(t *testing.T) {
	t.Parallel()

	s := see(t)
	const group = "/tenure/v1/local/files/may/"
	long := strings.Repeat("x", 80)
	s.put(group+"control/partitions", `{"partitions":["`+long+`"]}`)
	s.put(group+"control/finished/"+long, `{"failed":true,"error":"exit status 1"}`)

	x := onTerminal(t, "top", "files/may", "--endpoints", s.endpoints)
	x.shows("q quit")
	x.press("4")
	x.shows("Enlarge the window to see this command: tenure partition retry …")
	require.NotContains(t, x.text(), "retry local/files/may")
}

func TestPartitionPause_AllWarnsOfDamagedList(t *testing.T) {
	t.Parallel()

	s := see(t)
	const group = "/tenure/v1/local/shop/sync/"
	s.put(group+"checkpoint/acme", `{"sequence_number":7}`)
	s.put(group+"control/partitions", `{"partitions":[],"pages":1}`)

	require.Contains(t, s.operate("partition pause shop/sync --all").stderr, "--all may omit partitions")
}

// An owner does not know the operator's flags, so the screen adds them to the command in its reason.
func TestTop_CompletesCommandOfOwner(t *testing.T) {
	t.Parallel()

	s := see(t)
	const group = "/staging/local/orders/billing/"
	s.put(group+"control/partitions", `{"partitions":["1"]}`)
	s.put(group+"control/pause/1", `{"failed":true,"reason":"run: tenure checkpoint reset o/b 1 --to earliest"}`)

	x := onTerminal(t, "top", "orders/billing", "--prefix", "/staging", "--endpoints", s.endpoints)
	x.shows("q quit")
	x.press("4")
	x.shows("checkpoint reset", "partition resume")
	require.Equal(t, strings.Count(x.text(), "   tenure "), strings.Count(x.text(), "/staging"), x.text())
}

func TestPartitionShow_CompletesCommandOfOwnerInPipe(t *testing.T) {
	t.Parallel()

	s := see(t)
	const group = "/staging/local/orders/billing/"
	s.put(group+"control/partitions", `{"partitions":["1"]}`)
	s.put(group+"control/pause/1", `{"failed":true,"reason":"run: tenure checkpoint reset o/b 1 --to earliest. Wait"}`)

	shown := s.operate("partition show orders/billing 1 --prefix /staging").stdout
	require.Regexp(t, `run: tenure checkpoint reset o/b 1 --to earliest .*--prefix /staging.*\. Wait`, shown)
}

// A service has no tenants yet, so its member has written no list.
func TestCheckpointDelete_RemovedAcceptsGroupWithoutPartitions(t *testing.T) {
	t.Parallel()

	s := see(t)
	none := func(context.Context) ([]string, error) { return nil, nil }
	idle := func(context.Context, *balancer.Partition) error { return nil }
	member, err := balancer.New(s.client, tenure.NewGroup("shop", "sync"), none, idle, &balancer.Options{OwnerID: "a"})
	require.NoError(t, err)

	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() { _ = member.Run(t.Context()) })

	hasJoined := func() bool { return s.stored("/tenure/v1/local/shop/sync/member/a") != "" }
	require.Eventually(t, hasJoined, time.Minute, 50*time.Millisecond)

	require.NotContains(t, s.operate("checkpoint delete shop/sync --removed").stderr, "corrupt")
	require.NotContains(t, s.operate("partition remove shop/sync --abandoned").stderr, "corrupt")
}
