//go:build integration

package page

import (
	"encoding/json"
	"os"
	"path"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// TestPictures writes screenshots of the page, including those in the README, to the folder in TENURE_PICTURES.
//
//nolint:gocognit // The scenes read best as one script.
func TestPictures(t *testing.T) {
	folder := os.Getenv("TENURE_PICTURES")
	if folder == "" {
		t.Skip("set TENURE_PICTURES to a folder for screenshots")
	}
	etcd := etcdtest.Start(t)
	client := etcd.Client(t)
	f := newFakeGroup(t, client, "shop.servicebus.windows.net/orders/billing")
	f.fill(32, 4)
	large := newFakeGroup(t, client, "shop.servicebus.windows.net/clicks/statistics")
	large.fill(1000, 12)
	newFakeGroup(t, client, "shop.servicebus.windows.net/archive/nightly").checkpoint("0", 7)
	failing := newFakeGroup(t, client, "shop.servicebus.windows.net/orders/warehouse-replenishment")
	failing.fill(8, 2)
	failing.put("report/failure/3", map[string]any{"owner_id": owner(1), "count": 3})
	job := newFakeGroup(t, client, "local/invoices/2026-05")
	parts := []string{"at", "be", "ch", "de", "dk", "es", "fr", "it", "nl", "pl", "se", "uk"}
	job.put("control/kind", map[string]any{"kind": "job"})
	job.put("control/partitions", map[string]any{"partitions": parts})
	workers := []string{"invoices-2026-05-x2k4p", "invoices-2026-05-q8wzt"}
	for _, id := range workers {
		job.put("member/"+id, map[string]any{"owner_id": id, "started_at": time.Now()})
		job.put("assignment/"+id, map[string]any{"partitions": []string{}})
	}
	job.put("planner/current", map[string]any{"owner_id": workers[0], "since": time.Now()})
	url, _ := monitor(t, etcd.Endpoints())
	b := openPage(t, url)
	b.Shows("#groups", "billing")
	wait := func() { b.Run("new Promise((done) => setTimeout(done, 1000))", nil) }
	take := func(name string, width, height int, dark bool) {
		t.Helper()
		b.Look(width, height, dark)
		wait()
		require.NoError(t, os.WriteFile(filepath.Join(folder, name+".png"), b.Picture(), 0o600))
	}
	takeAll := func(name string) {
		t.Helper()
		for scheme, dark := range map[string]bool{"light": false, "dark": true} {
			take(name+"-desktop-"+scheme, 1280, 860, dark)
			take(name+"-phone-"+scheme, 390, 844, dark)
		}
	}
	takeAll("groups")
	b.Go(url + "/#/shop.servicebus.windows.net/orders/billing")
	b.Shows("#partitions", "billing-3")
	b.Run(`document.querySelector("#lengths a").click()`, nil) // a minute
	for step := range 50 {                                     // Members join, leave and crash.
		for i := range int64(32) {
			f.checkpoint(strconv.Itoa(int(i)), 1000+int64(step)*(200+i*7))
		}
		if i := step / 6; step%6 == 0 { // Each part takes 12 s, and one fails.
			if i >= 2 {
				job.put("control/finished/"+parts[i-2], map[string]any{"failed": i == 5})
				job.release(parts[i-2])
			}
			job.own(parts[i], workers[i%2], "", "it was unowned")
		}
		switch step {
		case 10:
			f.member("billing-4", "node-1", "1.4.3")
			for _, id := range []string{"0", "5", "10", "15", "20", "25"} {
				f.own(id, "billing-4", "billing-0", "to balance")
			}
		case 16:
			f.put("report/failure/14", map[string]any{"owner_id": owner(2), "count": 3, "since": time.Now()})
		case 24:
			f.remove("report/failure/14")
		case 28:
			for i := 1; i < 32; i += 4 {
				if i != 5 && i != 25 {
					f.release(strconv.Itoa(i))
				}
			}
			f.removeMember("billing-1")
		case 31:
			for i := 1; i < 32; i += 4 {
				if i != 5 && i != 25 {
					f.own(strconv.Itoa(i), owner([]int{0, 2, 3, 4}[i/4%4]), "billing-1", "its owner's lease ended")
				}
			}
		}
		wait()
	}
	f.publishLags()
	take("group-light", 1280, 750, false)
	takeAll("group")
	b.Open("#/local/invoices/2026-05")
	b.Shows("#sums", "Parts done")
	take("job-light", 1100, 720, false)
	takeAll("job")
	b.Open("#/shop.servicebus.windows.net/orders/billing/17")
	b.Shows("#partition .moves", "billing-")
	takeAll("partition")

	tenants := newFakeGroup(t, client, "local/tenants/sync")
	ids := tenants.fillTenants(100_000)
	tenants.put("report/failure/"+ids[71], map[string]any{"owner_id": owner(1), "count": 3, "since": time.Now()})
	tenants.put("control/pause/"+ids[5], map[string]any{"reason": "unpaid", "set_by": "ann", "set_at": time.Now()})
	tenants.release(ids[5])
	b.Open("#/local/tenants/sync")
	b.Shows("#sums", "Paused")
	takeAll("tenants")
	b.Run(`document.querySelector("#partitions").scrollIntoView()`, nil)
	takeAll("tenants-table")
}

// publishLags lets each owner report that its partitions are a few seconds behind.
func (f *fakeGroup) publishLags() {
	owned, err := f.client.Get(f.t.Context(), f.prefix+"ownership/", clientv3.WithPrefix())
	require.NoError(f.t, err)

	byOwner := make(map[string]map[string]any)
	for i, kv := range owned.Kvs {
		var o struct {
			Owner string `json:"owner_id"`
			Since string `json:"last_modified_time"`
		}
		require.NoError(f.t, json.Unmarshal(kv.Value, &o))

		if byOwner[o.Owner] == nil {
			byOwner[o.Owner] = make(map[string]any)
		}

		events := i * 379 % 900
		lag := map[string]any{"events": events, "seconds": events / 250, "owned_since": o.Since}
		byOwner[o.Owner][path.Base(string(kv.Key))] = lag
	}

	for id, lags := range byOwner {
		f.put("report/lag/"+id, map[string]any{"lags": lags})
	}
}
