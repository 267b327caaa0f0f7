//go:build integration

package page

import (
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// This file tests that the page shows nothing false.

// crash deletes a member and its ownerships in one revision, as the end of its lease does.
func (f *fakeGroup) crash(member int, partitions, members int) {
	f.t.Helper()

	lease, err := f.client.Grant(f.t.Context(), 600)
	require.NoError(f.t, err)

	keys := []string{"member/" + owner(member)}
	for i := member; i < partitions; i += members {
		keys = append(keys, "ownership/"+strconv.Itoa(i))
	}

	for _, key := range keys {
		_, err := f.client.Put(f.t.Context(), f.prefix+key, "", clientv3.WithIgnoreValue(), clientv3.WithLease(lease.ID))
		require.NoError(f.t, err)
	}

	_, err = f.client.Revoke(f.t.Context(), lease.ID)
	require.NoError(f.t, err)
}

func TestPage_ShowsNoOtherGroupsDataWhileDisconnected(t *testing.T) {
	t.Parallel()

	_, b, _, process := start(t, 8)
	b.Open("#/" + group)
	b.Shows("#members", owner(3))

	require.NoError(t, process.Kill())
	b.Shows("#cut", "The page shows how it was then")

	b.Open("#/local/shop/failing")
	b.Shows("#group h1", "failing")
	b.Shows("#cut", "Disconnected")
	b.Lacks("#cut", "how it was then")
	b.Await(`document.querySelector("#sums, #chart, #members, #partitions") === null`)
}

func TestPage_SaysWhatDoesNotExist(t *testing.T) {
	t.Parallel()

	f, b, _, _ := start(t, 8)
	newFakeGroup(t, f.client, "local/shop/billing").fill(8, 1)

	b.Open("#/local/shop/biling")
	b.Shows("#missing", "no such group: local/shop/biling")
	b.Shows("#missing ul", "local/shop/billing")

	b.Open("#/local/shop/100%")
	b.Shows("#missing", "no such group")
	b.Shows("#group h1", "shop / 100%")

	b.Open("#/billing")
	b.Shows("#missing", "namespace/hub/group")

	// The command's spelling works too.
	b.Open("#/shop/billing/7")
	b.Shows("#partition dl", owner(0))
	b.Await(`location.hash === "#/local/shop/billing/7"`)

	b.Open("#/local/shop/billing/77")
	b.Shows("#partition", "no such partition")

	// The group is deleted while it is open.
	_, err := f.client.Delete(t.Context(), "/tenure/v1/local/shop/billing/", clientv3.WithPrefix())
	require.NoError(t, err)
	b.Shows("#missing", "no such group: local/shop/billing")
	b.Await(`document.querySelector("#sums, #chart, #partition") === null`)
}

func TestPage_UpdatesHistoryOfOpenPartition(t *testing.T) {
	t.Parallel()

	f, b, _, _ := start(t, 8)
	b.Open("#/" + group + "/1")
	b.Shows("#partition .moves", owner(1))

	f.own("1", owner(2), owner(1), "the lease of billing-1 ended")
	b.Shows("#partition .moves", "billing-2: the lease of billing-1 ended")
}

func TestPage_ListsCrashedFleetFirst(t *testing.T) {
	t.Parallel()

	f, b, _, _ := start(t, 8)
	last := newFakeGroup(t, f.client, "the/last/one")
	last.fill(4, 1)
	b.Shows("#groups tbody tr:last-child", "4 of 4")

	last.crash(0, 4, 1)
	b.Shows("#groups tbody tr:first-child.problem", "CRASHED")

	b.Open("#/the/last/one")
	b.Shows("#findings .problem", "the last member's process died")
}

func TestPage_ShowsOutageOfEtcd(t *testing.T) {
	t.Parallel()

	_, b, etcd, _ := start(t, 4)
	b.Call("Emulation.setTimezoneOverride", map[string]any{"timezoneId": "Asia/Tokyo"}, nil)
	b.Open("#/" + group)
	b.Shows("#legend", owner(0))

	// The banner and the chart have the same time.
	etcd.Node(0).Stop()
	b.Shows("#cut", "etcd has not responded")
	b.Await(`document.querySelector("#cut").innerText.includes(
		document.querySelector("#axis").innerText.match(/\d\d:\d\d:\d\d UTC/)[0])`)

	// A panel that is opened during the outage recovers.
	b.Open("#/" + group + "/1")
	b.Shows("#partition .moves", "cannot be read")
	etcd.Node(0).Restart()
	b.Shows("#partition .moves", owner(1))

	b.Shows("#legend", "etcd was unreachable")
}

func TestPage_ShowsLostLeaseInChart(t *testing.T) {
	t.Parallel()

	f, b, _, _ := start(t, 4)
	b.Open("#/" + group)
	b.Shows("#legend", owner(0))
	b.Lacks("#legend", "unowned")

	// The member has claimed its partition again, and the monitor has seen nothing in between.
	f.own("0", owner(0), "", "it was unowned")
	b.Shows("#legend", "unowned")
}

func TestPage_QuotesReasonAsTyped(t *testing.T) {
	t.Parallel()

	f, b, _, _ := start(t, 4)
	b.Open("#/" + group)
	b.Shows("#legend", owner(0))

	f.put("control/pause/1", map[string]any{"reason": "v1 -> v2", "set_by": "ann", "set_at": time.Now()})
	b.Shows("#changes", "partition 1 is paused by ann: v1 -> v2")
}

func TestPage_KeepsExplanationOfCrash(t *testing.T) {
	t.Parallel()

	f, b, _, _ := start(t, 1)
	tenants := newFakeGroup(t, f.client, "local/tenants/sync")
	tenants.fill(300, 2)
	b.Open("#/local/tenants/sync")
	b.Shows("#sums", "300 of 300")

	tenants.crash(1, 300, 2)
	b.Shows("#sums", "150 of 300")

	for i := 1; i < 300; i += 2 {
		tenants.own(strconv.Itoa(i), owner(0), owner(1), "the lease of billing-1 ended")
	}

	b.Shows("#sums", "300 of 300")
	b.Shows("#changes .bad", "member billing-1 is gone: its process died")
	b.Shows("#changes .bad", "That left 150 partitions without an owner")
	b.Await(`document.querySelectorAll("#changes li").length < 20`)
}

func TestPage_FindingNamesOwnerAndLinksToPartition(t *testing.T) {
	t.Parallel()

	f, b, _, _ := start(t, 8)
	b.Look(390, 844, false)
	b.Open("#/" + group)

	for _, id := range []string{"1", "5"} {
		f.put("report/failure/"+id, map[string]any{"owner_id": owner(1), "count": 3})
	}

	b.Shows("#findings .links", "Open 5 on billing-1")
	b.Click("#findings .links a")
	b.Shows("#partition h2", "Partition 1")

	// Even a phone shows why a member is drained.
	f.put("control/drain/"+owner(2), map[string]any{"reason": "bad disk", "set_by": "ann"})
	b.Shows("#members", "bad disk")
}

func TestPage_KeepsCrashInChartAfterRollingRestart(t *testing.T) {
	t.Parallel()

	f, b, _, _ := start(t, 1)
	tenants := newFakeGroup(t, f.client, "local/tenants/sync")
	tenants.fill(100, 1)
	b.Open("#/local/tenants/sync?filter=7")
	b.Shows(firstRow, owner(0))

	// The first owner goes, and the partition is then handed over twice.
	for i := 1; i <= 3; i++ {
		tenants.release("7")
		b.Lacks(firstRow, owner(i-1))

		tenants.own("7", owner(i), owner(i-1), "to balance")
		b.Shows(firstRow, owner(i))
	}

	var bars []string
	b.Run(`[...document.querySelectorAll('#lines [title="7"] .track span')].map((bar) => bar.title)`, &bars)
	require.Contains(t, bars, owner(0), "it owned the partition a few seconds ago")
}

func TestPage_KeepsSpacesInCommand(t *testing.T) {
	t.Parallel()

	f, b, _, _ := start(t, 4)
	f.checkpoint("acme%20%20inc", 1)
	f.put("control/pause/acme%20%20inc", map[string]any{"set_by": "ann", "set_at": time.Now()})
	b.Open("#/" + group)
	b.Shows("#findings code", "tenure partition resume")

	var copied string
	b.Run(`getSelection().selectAllChildren(document.querySelector("#findings code")), String(getSelection())`, &copied)
	require.Contains(t, copied, "'acme  inc'")
}

func TestPage_SaysThatChartOmitsAbandonedPartitions(t *testing.T) {
	t.Parallel()

	f, b, _, _ := start(t, 4)

	var ids []string
	for i := range 200 {
		ids = append(ids, strconv.Itoa(100+i))
	}

	f.put("control/abandoned", map[string]any{"partitions": ids, "counted": len(ids)})
	b.Open("#/" + group)
	b.Shows("#partitions .pager", "204")

	var lines int
	var title string
	b.Run(`document.querySelectorAll("#lines .line").length`, &lines)
	b.Run(`document.querySelector("#chart-title").innerText`, &title)

	// The chart may have all partitions, or only those in the list.
	if lines != 4 && lines != 204 {
		require.Contains(t, title, strconv.Itoa(lines)+" of ")
	}
}

func TestPage_SelectedCommandNeverBecomesAnother(t *testing.T) {
	t.Parallel()

	f, b, _, _ := start(t, 4)
	for _, id := range []string{"0", "1", "2"} {
		f.put("control/pause/"+id, map[string]any{"reason": "ticket " + id, "set_by": "ann", "set_at": time.Now()})
		f.release(id)
	}

	b.Open("#/" + group)
	b.Await(`document.querySelectorAll("#findings .note code").length === 3`)
	b.Run(`getSelection().selectAllChildren(document.querySelectorAll("#findings .note code")[1])`, nil)

	resume := func(id string) (selected string) {
		f.remove("control/pause/" + id)
		b.Lacks("#findings", "ticket "+id)
		b.Run("String(getSelection())", &selected)

		return selected
	}

	// The selection outlasts the finding above it, and ends with its own.
	require.Equal(t, "tenure partition resume "+group+" 1", resume("0"))
	require.Empty(t, resume("1"))
}

func TestPage_IsStaleWhileMonitorHangs(t *testing.T) {
	t.Parallel()

	_, b, _, process := start(t, 4)
	b.Open("#/" + group)
	b.Shows("#members", owner(0))

	// This state comes before the request has timed out.
	require.NoError(t, process.Signal(syscall.SIGSTOP))
	t.Cleanup(func() { _ = process.Signal(syscall.SIGCONT) })
	b.Await(`document.querySelector("#live").innerText === "stale" && document.querySelector("main.old")`)

	require.NoError(t, process.Signal(syscall.SIGCONT))
	b.Shows("#live", "live")
}

func TestPage_NoticesDisconnectionAtInvalidAddress(t *testing.T) {
	t.Parallel()

	_, b, _, process := start(t, 4)
	b.Open("#/orders")
	b.Shows("#missing", "namespace/hub/group")

	require.NoError(t, process.Kill())
	b.Shows("#live", "disconnected")
}

func TestPage_NamesPrefixInBanner(t *testing.T) {
	t.Parallel()

	etcd := etcdtest.Start(t)
	url, _ := monitor(t, etcd.Endpoints(), "--prefix", "/prod")
	b := openPage(t, url)
	b.Shows("#live", "live")

	etcd.Node(0).Stop()
	b.Shows("#cut code", "tenure doctor --prefix /prod")
}
