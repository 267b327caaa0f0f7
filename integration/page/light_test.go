//go:build integration

package page

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/procfs"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// A monitor of 200 idle groups uses less than 100 MiB and 2 % of a CPU, with one open page. It has one watch in
// etcd.
func TestMonitor_IdleResourceUsage(t *testing.T) {
	const groups, partitions = 200, 32
	etcd := etcdtest.Start(t)
	client := etcd.Client(t)
	granted, err := client.Grant(t.Context(), 600)
	require.NoError(t, err)
	var filling errgroup.Group
	filling.SetLimit(16)
	fill := func(g int) error {
		prefix := fmt.Sprintf("/tenure/v1/shop.servicebus.windows.net/hub-%d/billing/", g)
		put := func(key, value string) clientv3.Op {
			return clientv3.OpPut(prefix+key, value, clientv3.WithLease(granted.ID))
		}
		var ids []string
		ops := []clientv3.Op{put("member/a", `{"owner_id":"a","instance":"1"}`)}
		for i := range partitions {
			ids = append(ids, strconv.Itoa(i))
			ops = append(ops, put("ownership/"+ids[i], `{"owner_id":"a","last_modified_time":"2026-01-01T00:00:00Z"}`),
				put("checkpoint/"+ids[i], `{"sequence_number":1,"last_modified_time":"2026-01-01T00:00:00Z"}`))
		}
		text, err := json.Marshal(map[string]any{"partitions": ids})
		if err != nil {
			return err
		}
		_, err = client.Txn(t.Context()).Then(append(ops, put("control/partitions", string(text)))...).Commit()
		return err
	}
	for g := range groups {
		filling.Go(func() error { return fill(g) })
	}
	require.NoError(t, filling.Wait())
	url, process := monitor(t, etcd.Endpoints())
	etag := ""
	poll := func() string { // as the page does
		t.Helper()
		request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url+"/state", nil)
		require.NoError(t, err)
		request.Header.Set("If-None-Match", etag)
		response, err := http.DefaultClient.Do(request)
		require.NoError(t, err)
		defer response.Body.Close() //nolint:errcheck // It was only read.
		text, err := io.ReadAll(response.Body)
		require.NoError(t, err)
		etag = response.Header.Get("ETag")
		return string(text)
	}
	require.Eventually(t, func() bool { return strings.Contains(poll(), `"total":200,`) }, time.Minute, time.Second)

	scrape(t, url+"/metrics") // The memory limit includes what a scrape needs.
	cpu, _ := usage(t, process)
	began := time.Now()
	for interval := time.NewTicker(200 * time.Millisecond); time.Since(began) < 15*time.Second; <-interval.C {
		require.Empty(t, poll(), "nothing has changed")
	}
	after, memory := usage(t, process)
	share := (after - cpu) / time.Since(began).Seconds()
	t.Logf("%.1f%% of a core and %.0f MiB", 100*share, memory/(1<<20))
	require.Less(t, share, 0.02)
	require.Less(t, memory, 100.0*(1<<20))
	require.InDelta(t, 1, scrape(t, etcd.Endpoints()[0]+"/metrics")["etcd_debugging_mvcc_watcher_total"], 0)
}

var metric = regexp.MustCompile(`(?m)^(\w+) (\S+)$`)

// usage returns the monitor's CPU time in seconds and its memory in bytes. It asks the kernel, because a scrape of all
// partitions would be part of the CPU time that it reports.
func usage(t *testing.T, process *os.Process) (cpu, memory float64) {
	t.Helper()
	proc, err := procfs.NewProc(process.Pid)
	require.NoError(t, err)
	stat, err := proc.Stat()
	require.NoError(t, err)
	return stat.CPUTime(), float64(stat.ResidentMemory())
}

func scrape(t *testing.T, url string) map[string]float64 {
	t.Helper()
	response, err := http.Get(url) //nolint:gosec // The test's own server.
	require.NoError(t, err)
	defer response.Body.Close() //nolint:errcheck // Nothing was written.
	all := make(map[string]float64)
	for lines := bufio.NewScanner(response.Body); lines.Scan(); {
		if found := metric.FindStringSubmatch(lines.Text()); found != nil {
			all[found[1]], err = strconv.ParseFloat(found[2], 64)
			require.NoError(t, err)
		}
	}
	return all
}
