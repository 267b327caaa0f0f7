package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cli/rootcmd"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// seen is an etcd with a group that has records of every kind.
type seen struct {
	t         *testing.T
	client    *clientv3.Client
	endpoints string
	lease     clientv3.LeaseID
}

// ago returns a time in the past as JSON.
func ago(d time.Duration) string { return time.Now().Add(-d).UTC().Format(time.RFC3339Nano) }

// Commands show these ages in days and hours. The texts stay the same for half an hour, also on a busy machine.
const (
	oneDay  = 29*time.Hour + 30*time.Minute
	twoDays = 49*time.Hour + 30*time.Minute
)

func see(t *testing.T, options ...etcdtest.Option) *seen {
	t.Helper()
	etcd := etcdtest.Start(t, options...)
	s := &seen{t: t, client: etcd.Client(t), endpoints: strings.Join(etcd.Endpoints(), ",")}
	granted, err := s.client.Grant(t.Context(), 600)
	require.NoError(t, err)
	s.lease = granted.ID
	const group = "/tenure/v1/local/orders/billing/"
	s.put(group+"control/partitions", `{"partitions":["0","1","10","11","2","3","4","5"]}`)
	s.put(group+"member/pod-2",
		`{"owner_id":"pod-2","instance":"b","weight":2,"capacity":40,"started_at":"`+ago(twoDays)+`",`+
			`"host":"node-7","process_id":12,"tenure_version":"v0.3.0","program_version":"1.4.2"}`)
	s.put(group+"member/pod-10", `{"owner_id":"pod-10","instance":"a","started_at":"`+ago(oneDay)+`","leaving":true}`)
	owned := func(id, owner string, d time.Duration, why string) {
		s.put(group+"ownership/"+id, fmt.Sprintf(`{"owner_id":%q,"last_modified_time":%q%s}`, owner, ago(d), why))
	}
	owned("0", "pod-2", twoDays, `,"reason":"it was unowned"`)
	owned("1", "pod-2", oneDay, `,"previous_owner":"pod-7","reason":"to balance"`)
	owned("2", "pod-10", oneDay, `,"reason":"released by pod-2"`)
	owned("10", "3ad0f4f2-the-sdks", oneDay, `,"reason":"it was free"`)
	s.put(group+"ownership/11", `{"owner_id":`)
	s.put(group+"grace/pod-3", `{"seconds":40}`)
	s.put(group+"assignment/pod-3", `{"partitions":["3"]}`)
	s.put(group+"planner/current", `{"owner_id":"pod-2","since":"`+ago(oneDay)+`"}`)
	s.put(group+"assignment/pod-2", `{"partitions":["0","1","2"]}`)
	s.put(group+"assignment/pod-10", `{"partitions":[]}`)
	s.put(group+"control/finished/5", `{}`)
	s.put(group+"report/failure/0", `{"owner_id":"pod-2","count":7,"error":"no database","since":"`+
		ago(oneDay)+`"}`)
	s.put(group+"checkpoint/0", `{"sequence_number":41,"offset":8589934592,"owner_id":"pod-2","last_modified_time":"`+
		ago(oneDay)+`","arrivals":12000}`)
	s.put(group+"checkpoint/1", `{"sequence_number":7,"owner_id":"pod-2","last_modified_time":"`+ago(twoDays)+
		`","arrivals":1000}`)
	s.put(group+"checkpoint/10", `{"offset":"opaque-1","last_modified_time":"`+ago(twoDays)+`"}`)
	s.put(group+"control/pause/4", `{"reason":"poisoned event","set_by":"ann@laptop","set_at":"`+ago(oneDay)+`"}`)
	s.put(group+"control/pin/1", `{"owner_id":"pod-2","reason":"it has the cache"}`)
	s.put(group+"control/cordon/pod-2", `{"reason":"node goes","set_by":"ann@laptop","set_at":"`+ago(oneDay)+
		`","expires_at":"`+ago(-oneDay)+`"}`)
	s.put("/tenure/v1/ns.servicebus.windows.net/orders/$default/ownership/0",
		`{"owner_id":"a\u001b[2Jb","last_modified_time":"`+ago(oneDay)+`"}`)
	s.put("/tenure/v1/not/a group", "x")
	return s
}

func (s *seen) put(key, value string) {
	s.t.Helper()
	lease := clientv3.LeaseID(0)
	kind := path.Base(path.Dir(key))
	leased := []string{"ownership", "member", "grace", "planner", "failure", "lag", "processor"}
	if slices.Contains(leased, kind) {
		lease = s.lease
	}
	_, err := s.client.Put(s.t.Context(), key, value, clientv3.WithLease(lease))
	require.NoError(s.t, err)
}

func (s *seen) command(args ...string) result {
	s.t.Helper()

	// A flag would put the random port into the advised commands.
	return command(s.t, map[string]string{"TENURE_ENDPOINTS": s.endpoints}, args...)
}

var times = regexp.MustCompile(`"20\d\d-\d\d-\d\dT[^"]+"`)

// Commands print human-readable text, and JSON for scripts.
func TestOutput_TextAndJSON(t *testing.T) {
	t.Parallel()
	s := see(t)
	for name, args := range map[string]string{
		"group-list.txt":       "group list",
		"group-list.json":      "group list -o json",
		"group-show.txt":       "group show orders/billing",
		"group-show.json":      "group show orders/billing -o json",
		"member-list.txt":      "member list orders/billing",
		"member-show.txt":      "member show orders/billing pod-2",
		"member-show.json":     "member show orders/billing pod-2 -o json",
		"partition-list.txt":   "partition list orders/billing",
		"partition-wide.txt":   "partition list orders/billing -o wide",
		"partition-list.json":  "partition list local/orders/billing -o json",
		"partition-show.txt":   "partition show orders/billing 1",
		"partition-show.json":  "partition show orders/billing 1 -o json",
		"checkpoint-list.txt":  "checkpoint list orders/billing",
		"checkpoint-list.json": "checkpoint list orders/billing -o json",
		"foreign.txt":          "partition list NS.servicebus.windows.net/Orders/$Default",
	} {
		r := s.command(strings.Fields(args)...)
		r.require(t, exitOK)
		require.Empty(t, r.stderr, args)
		testkit.RequireGolden(t, name, times.ReplaceAllString(r.stdout, `"TIME"`))
	}
}

// --watch prints a line for each change until a signal stops it.
func TestOutput_WatchPrintsChanges(t *testing.T) {
	t.Parallel()
	s := see(t)
	const group = "/tenure/v1/local/orders/billing/"
	follow := func(args string, first string, change func()) []string {
		t.Helper()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		out := &testkit.Output{}
		a := &cli.App{Stdout: out, Stderr: os.Stderr, Lookup: func(string) (string, bool) { return "", false }}
		root := rootcmd.New(a)
		root.SetArgs(append(strings.Fields(args), "--endpoints", s.endpoints))
		ended := make(chan error, 1)
		go func() { ended <- root.ExecuteContext(ctx) }()
		// The first change may come before the command watches the group.
		require.Eventually(t, func() bool { change(); return strings.Contains(out.String(), first) }, time.Minute,
			50*time.Millisecond)
		cancel()
		require.NoError(t, <-ended)
		return strings.Split(strings.TrimSpace(out.String()), "\n")
	}
	n := 0
	lines := follow("partition list orders/billing --watch", ": released by x", func() {
		n++
		s.put(group+"ownership/4", fmt.Sprintf(`{"owner_id":"pod-%d","reason":"released by x"}`, n))
	})
	require.Regexp(t, `^\d\d:\d\d:\d\d\.\d{3}  partition 4 (unowned|pod-\d+) -> pod-\d+: released by x$`, lines[0])
	const renewed = "partition list NS.servicebus.windows.net/Orders/$Default --watch"
	lines = follow(renewed, "unowned -> client", func() { // Renewals of partition 0 are not changes.
		n++
		for _, id := range []string{"0", strconv.Itoa(n)} {
			s.put("/tenure/v1/ns.servicebus.windows.net/orders/$default/ownership/"+id,
				fmt.Sprintf(`{"owner_id":"client","claim_id":"%d"}`, n))
		}
	})
	require.NotContains(t, strings.Join(lines, "\n"), "partition 0 client")
	lines = follow("member list orders/billing --watch -o json", "pod-11", func() {
		n++
		s.put(group+"member/pod-11", fmt.Sprintf(`{"owner_id":"pod-11","instance":"%d"}`, n))
	})
	var change map[string]any
	require.NoError(t, json.Unmarshal([]byte(lines[0]), &change))
	require.Equal(t, "pod-11", change["owner_id"])
}
