//go:build unix

package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// putIdleGroup writes the group orders/idle. Partition 0 has no events, and the handler of 1 hangs: both have old
// checkpoints, and only the lags that their owner publishes tell them apart. Partition 2 is busy, and 3 fails.
func (s *seen) putIdleGroup() {
	s.t.Helper()

	const group = "/tenure/v1/local/orders/idle/"
	const all = `{"partitions":["0","1","2","3"]}`
	s.put(group+"control/partitions", all)
	s.put(group+"assignment/a", all)
	s.put(group+"member/a", `{"owner_id":"a"}`)
	s.put(group+"planner/current", `{"owner_id":"a"}`)
	s.put(group+"report/failure/3", `{"owner_id":"a","count":7,"error":"no database"}`)

	hourAgo := ago(time.Hour)
	var lags []string
	for id, lag := range []int{0, 77, 5, 9} {
		s.put(fmt.Sprint(group, "ownership/", id), `{"owner_id":"a","last_modified_time":"`+hourAgo+`"}`)
		lags = append(lags, fmt.Sprintf(`"%d":{"events":%d,"owned_since":%q}`, id, lag, hourAgo))
	}

	s.put(group+"report/lag/a", `{"lags":{`+strings.Join(lags, ",")+`}}`)

	// The history of this checkpoint shows that the other records are old.
	for _, at := range []string{hourAgo, ago(0)} {
		s.put(group+"checkpoint/2", `{"sequence_number":1,"owner_id":"a","last_modified_time":"`+at+`"}`)
	}
}

func TestScreens_AgreeOnStateAndLag(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()
	s := see(t)

	// The other groups' problems would push these out of the list of groups.
	_, err := s.client.Delete(t.Context(), "/tenure/", clientv3.WithPrefix())
	require.NoError(t, err)
	s.putIdleGroup()

	// The screens with findings warn about partition 1 alone.
	findings := []string{"partition 1 is quiet", "partition 3 is failing"}
	top := onTerminal(t, "top", "orders/idle", "--endpoints", s.endpoints)
	top.says("77 quiet", "9 FAILING")
	top.press("4")
	top.says(findings...)

	for _, args := range []string{"group list", "group show orders/idle", "partition list orders/idle", "doctor"} {
		printed := s.command(strings.Fields(args)...).stdout
		for _, finding := range findings {
			require.Contains(t, printed, finding, args)
		}
	}

	// The tables end each row with the same lag and state.
	for id, want := range []string{`0`, `77 +quiet`, `5`, `9 +FAILING`} {
		for _, args := range []string{
			"partition list orders/idle", "member show orders/idle a", fmt.Sprint("partition show orders/idle ", id),
		} {
			require.Regexp(t, fmt.Sprintf(`(?m)^%d +a .* %s *$`, id, want), s.command(strings.Fields(args)...).stdout, args)
		}
	}

	// So does the monitor.
	f := newFleet(t, 0)
	f.endpoints = s.endpoints
	address := etcdtest.FreeAddress(t)
	f.start("monitor", "--metrics-addr", address).logged("serving page", 1)

	state := "http://" + address + "/state?group=local/orders/idle"
	awaitBody(t, state, `"lag":0}`)
	awaitBody(t, state, `"lag":77,"state":"quiet"`)
	awaitBody(t, state, `"lag":9,"state":"FAILING"`)

	metrics := "http://" + address + "/metrics"
	awaitBody(t, metrics, `tenure_monitor_partition_lag_events{group="local/orders/idle",partition="1"} 77`)
	awaitBody(t, metrics, `tenure_monitor_group_partitions_failing{group="local/orders/idle"} 1`)
}

func TestScreens_ShowWholePosition(t *testing.T) {
	t.Parallel()
	s := see(t)

	const group = "/tenure/v1/local/orders/positions/"
	s.put(group+"checkpoint/both", `{"sequence_number":106,"offset":9402,"stream":"2026-05"}`)
	s.put(group+"checkpoint/worker", `{"offset":"page-7"}`)

	// An offset is listed if it is all there is, or on request.
	listed := s.command("partition", "list", "orders/positions").stdout
	require.Contains(t, listed, "page-7")
	require.NotContains(t, listed, "9402")
	require.Contains(t, s.command("partition", "list", "orders/positions", "-o", "wide").stdout, "9402")

	require.Contains(t, s.command("partition", "show", "orders/positions", "both").stdout,
		"Checkpoint: sequence:106,offset:9402\nGeneration: 2026-05\n")
	require.Contains(t, s.command("partition", "show", "orders/positions", "both", "-o", "json").stdout,
		`"generation": "2026-05"`)
}
