//go:build integration

package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

func TestMonitor_StaysWithinChartsMemoryForLargestJob(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("measures the memory of a process")
	}

	// Of 100,000 parts, 90,000 are done and have checkpoints, and the last has failed.
	const group = "/tenure/v1/local/export/may/"
	ids := make([]string, 100_000)
	for i := range ids {
		ids[i] = fmt.Sprintf("%05d", i)
	}

	list, err := json.Marshal(map[string]any{"partitions": ids})
	require.NoError(t, err)

	puts := []clientv3.Op{
		clientv3.OpPut(group+"control/kind", `{"kind":"job"}`),
		clientv3.OpPut(group+"control/partitions", string(list)),
		clientv3.OpPut(group+"control/finished/99999", `{"failed":true,"error":"exit status 1"}`),
	}
	for _, id := range ids[:90_000] {
		puts = append(puts, clientv3.OpPut(group+"control/finished/"+id, "{}"), clientv3.OpPut(group+"checkpoint/"+id,
			`{"sequence_number":5,"offset":"4096","owner_id":"export-7d9f8b6c5-x2x4z","finished":true,`+
				`"last_modified_time":"2026-05-01T12:00:00.123456789Z","write_id":"I2I6UZU5VWBYOTWEGEQENIVGUH-7"}`))
	}

	etcd := etcdtest.Start(t)
	client := etcd.Client(t)
	for batch := range slices.Chunk(puts, 128) {
		_, err := client.Txn(t.Context()).Then(batch...).Commit()
		require.NoError(t, err)
	}

	address := etcdtest.FreeAddress(t)
	monitor := (&fleet{t: t, endpoints: etcd.Endpoints()[0]}).start("monitor", "--metrics-addr", address)

	// This etcd shares its process with all other tests, so on a busy machine it needs over a minute for these records.
	hasReadAll := func() bool {
		return serves("http://"+address+"/metrics", `tenure_monitor_group_parts_done{group="local/export/may"} 90000`)
	}
	require.Eventually(t, hasReadAll, 5*time.Minute, 100*time.Millisecond)

	// Ten clients request the job's page at once.
	pages := make([]jobPage, 10)
	var requests errgroup.Group
	for i := range pages {
		requests.Go(func() error { return pages[i].load("http://" + address + "/state?group=local/export/may") })
	}

	require.NoError(t, requests.Wait())

	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", monitor.Process.Pid))
	require.NoError(t, err)
	peak, err := strconv.Atoi(string(regexp.MustCompile(`VmHWM:\s*(\d+)`).FindSubmatch(status)[1]))
	require.NoError(t, err)
	t.Logf("the peak was %d MiB", peak>>10)
	require.Less(t, peak>>10, 256)

	// The page counts all parts, and shows the failed one first.
	page := pages[0].Group
	require.Equal(t, jobCounts{Partitions: 100_000, Finished: 90_000, Failed: 1, Unowned: 9_999}, page.Summary)
	require.Equal(t, jobRow{Partition: "99999", State: "FAILED"}, page.Partitions.Rows[0])
}

// jobPage is a part of what the monitor serves for a job's page.
type jobPage struct {
	Group struct {
		Summary    jobCounts
		Partitions struct{ Rows []jobRow }
	}
}

type (
	jobCounts struct{ Partitions, Finished, Failed, Unowned int }
	jobRow    struct{ Partition, State string }
)

func (p *jobPage) load(url string) error {
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	response, err := client.Get(url)
	if err != nil {
		return err
	}
	defer response.Body.Close() //nolint:errcheck // It is only read.

	return json.NewDecoder(response.Body).Decode(p)
}
