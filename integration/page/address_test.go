//go:build integration

package page

import (
	"fmt"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// This file tests that the address holds the view, and that the page works for many tenants.

const firstRow = "#partitions tbody tr:first-child"

func TestPage_KeepsViewInAddress(t *testing.T) {
	t.Parallel()

	_, b, _, _ := start(t, 300)
	b.Look(1280, 860, false)
	b.Open("#/" + group)

	// The user searches, reverses the order, and goes to the next page.
	b.Filter("billing")
	b.Await(`location.hash.endsWith("?filter=billing")`)
	b.Click(`#partitions th a[href$="filter=billing&sort=partition"]`)
	b.Click(`#partitions th a[href$="sort=-partition"]`)
	b.Click(`#partitions .pager a[href$="sort=-partition&page=2"]`)
	b.Shows(firstRow, "199")

	// A copied link shows the same rows.
	var address string
	b.Run("location.href", &address)

	other := b.Tab(address)
	other.Shows(firstRow, "199")
	other.Await(`document.querySelector(".filter").value === "billing"`)

	// A reload also keeps the place.
	b.Call("Page.bringToFront", map[string]any{}, nil)
	b.Run("scrollTo(0, 2000)", nil)
	b.Await("history.state.top === 2000")
	b.Reload()
	b.Shows(firstRow, "199")
	b.Await("scrollY === 2000")

	// So does a panel, which returns the focus.
	b.Click(`[data-partition="150"]`)
	b.Await(`document.activeElement.id === "close"`)
	b.Press("Enter")
	b.Await(`scrollY === 2000 && document.activeElement.dataset.partition === "150"`)
}

func TestPage_FilterBelongsToOneView(t *testing.T) {
	t.Parallel()

	f, b, _, _ := start(t, 12)
	newFakeGroup(t, f.client, "local/shop/other").fill(3, 1)
	b.Open("#/" + group)

	b.Filter("11 ")
	b.Shows("#partitions .pager", "1 matching, of 12")

	b.Press("x")
	b.Shows("#partitions", "None of the 12 partitions matches “11 x”")

	b.Click("#home")
	b.Click(`a[href="#/local/shop/other"]`)
	b.Await(`document.querySelectorAll("#partitions tbody tr").length === 3`)
	b.Await(`document.querySelector(".filter").value === ""`)
}

func TestPage_SkipsToContentWithoutChangingAddress(t *testing.T) {
	t.Parallel()

	_, b, _, _ := start(t, 4)
	b.Open("#/" + group)
	b.Shows("#members", owner(0))

	b.Click(".skip")
	b.Await(`document.activeElement.matches("main") && location.hash === "#/` + group + `"`)

	b.Open("#main")
	b.Reload()
	b.Shows("#groups", group)
}

func TestPage_ShowsNamesAsTyped(t *testing.T) {
	t.Parallel()

	f, b, _, _ := start(t, 1)

	//nolint:gosmopolitan // Other scripts are the point.
	for _, name := range []string{"магазин/платежи", "注文/請求", "shop/Größe x"} {
		stream, consumer, _ := strings.Cut(name, "/")
		encoded := "local/" + url.PathEscape(stream) + "/" + url.PathEscape(consumer)
		newFakeGroup(t, f.client, encoded).own(url.PathEscape("Müller & Söhne/1?"), "a", "", "")

		b.Open("#/")
		b.Await(`document.querySelector("#groups .filter").value === ""`)
		b.Filter(consumer)
		b.Shows("#groups .pager", "1 matching")
		b.Shows("#groups tbody", name)

		b.Click("#groups tbody a")
		b.Shows("#where", name)

		b.Click("#partitions tbody a")
		b.Shows("#partition dl", "Owner")
		b.Await(fmt.Sprintf(`document.title === "Müller & Söhne/1? – local/%s – Tenure"`, name))
	}
}

func TestPage_KeepsNamesInSight(t *testing.T) {
	t.Parallel()

	f, b, _, _ := start(t, 60)
	long := strings.Repeat("holding", 20)
	f.own(long, owner(1), "", "")
	f.put("report/failure/"+long, map[string]any{"owner_id": owner(1), "count": 3})

	b.Look(390, 844, false)
	b.Open("#/" + group)
	b.Shows(firstRow, "FAILING")
	b.Await(`innerWidth === 390 && document.querySelector("` + firstRow + ` .state").getBoundingClientRect().right <= 390`)

	// Nothing covers the name of an open partition, or its Close button.
	b.Run("scrollTo(0, 2000)", nil)
	b.Click(`[data-partition="50"]`)
	b.Await(`["#partition h2", "#close"].every((selector) => {
		const element = document.querySelector(selector), box = element.getBoundingClientRect();
		return document.elementFromPoint(box.left + 5, box.top + 5) === element;
	})`)
}

func TestPage_FindsPausedTenant(t *testing.T) {
	t.Parallel()

	f, b, _, _ := start(t, 300)
	b.Open("#/" + group)

	f.put("control/pause/250", map[string]any{"reason": "unpaid", "set_by": "ann", "set_at": time.Now()})
	f.release("250")

	b.Await(`/Paused\s+1/.test(document.querySelector("#sums").innerText)`)
	b.Shows(firstRow, "250")
	b.Shows("#findings", "tenure partition resume "+group+" 250")
	b.Shows("#legend", "paused")
}

// fillTenants writes the records of UUIDs that ten members share, and returns the IDs.
func (f *fakeGroup) fillTenants(tenants int) []string {
	f.t.Helper()

	for m := range 10 {
		f.member(owner(m), "node-1", "1.4.2")
	}

	f.put("planner/current", map[string]any{"owner_id": owner(0), "since": time.Now()})

	ids := make([]string, tenants)
	now := time.Now().Format(time.RFC3339Nano)

	var puts []clientv3.Op
	for i := range ids {
		ids[i] = fmt.Sprintf("%08x-5d1e-4c2b-9a7f-%012x", uint32(i)*2654435761, i)
		puts = append(puts,
			clientv3.OpPut(f.prefix+"checkpoint/"+ids[i], `{"sequence_number":7,"last_modified_time":"`+now+`"}`),
			clientv3.OpPut(f.prefix+"ownership/"+ids[i],
				`{"owner_id":"`+owner(i%10)+`","last_modified_time":"`+now+`"}`, clientv3.WithLease(f.lease)))
	}

	for batch := range slices.Chunk(puts, 128) {
		_, err := f.client.Txn(f.t.Context()).Then(batch...).Commit()
		require.NoError(f.t, err)
	}

	return ids
}

func TestPage_FindsAnyOfManyTenants(t *testing.T) {
	etcd := etcdtest.Start(t)
	wanted := newFakeGroup(t, etcd.Client(t), "local/tenants/sync").fillTenants(100_000)[77_777]

	page, _ := monitor(t, etcd.Endpoints())
	b := openPage(t, page+"/#/local/tenants/sync")
	b.Shows("#sums", "100,000 of 100,000")

	// The user pastes a name from a ticket, opens the tenant, and sends the link.
	b.Filter(strings.ToUpper(wanted) + " ")
	b.Shows("#partitions .pager", "1 matching, of 100,000")
	b.Click("#partitions tbody a")
	b.Shows("#partition dl", owner(7))

	var address string
	b.Run("location.href", &address)
	b.Tab(address).Shows("#partition", wanted)

	var size int
	b.Run(`fetch("state?group=local/tenants/sync&partition=`+wanted+`").then((r) => r.blob()).then((b) => b.size)`, &size)
	require.Less(t, size, 200_000)
}

func TestPage_KeepsPlaceAfterPanelAndReload(t *testing.T) {
	t.Parallel()

	_, b, _, _ := start(t, 100)
	b.Look(1280, 860, false)
	b.Open("#/" + group)
	b.Shows(firstRow, owner(0))
	b.Run("scrollTo(0, 2000)", nil)
	b.Await("history.state.top === 2000")

	b.Click(`[data-partition="50"]`)
	b.Click("#close")
	b.Await(`scrollY === 2000 && !document.querySelector("#partition")`)

	b.Reload()
	b.Shows(firstRow, owner(0))

	var top int
	b.Run("scrollY", &top)
	require.Equal(t, 2000, top)
}

func TestPage_KeepsFocusWhileSortingSlowly(t *testing.T) {
	t.Parallel()

	_, b, _, _ := start(t, 8)
	b.Open("#/" + group)
	b.Shows(firstRow, owner(0))

	b.Call("Network.enable", map[string]any{}, nil)
	b.Call("Network.emulateNetworkConditions", map[string]any{
		"offline": false, "latency": 600, "downloadThroughput": -1, "uploadThroughput": -1,
	}, nil)

	b.Run(`document.querySelector("#partitions th a").focus()`, nil)
	b.Press("Enter")
	b.Await(`document.querySelector("#partitions th[aria-sort]")`)

	var focused string
	b.Run("document.activeElement.tagName", &focused)
	require.Equal(t, "A", focused, "a second Enter must reverse the order")
}

func TestPage_TileListsOnlyWhatItCounts(t *testing.T) {
	t.Parallel()

	f, b, _, _ := start(t, 4)
	f.own("unpaused-co", owner(0), "", "")
	f.put("control/pause/1", map[string]any{"set_by": "ann", "set_at": time.Now()})
	f.release("1")

	b.Open("#/" + group)
	b.Click("#sums a")
	b.Shows("#partitions .pager", "matching")

	var pager string
	b.Run(`document.querySelector("#partitions .pager").innerText`, &pager)
	require.Equal(t, "1 matching, of 5 in all", pager)
}

func TestPage_DoesNotTypeUnderPanel(t *testing.T) {
	t.Parallel()

	_, b, _, _ := start(t, 8)
	b.Look(1280, 860, false)
	b.Open("#/" + group + "/5")
	b.Await(`document.activeElement.id === "close"`)

	b.Filter("7")
	b.Shows("#partitions .pager", "1 matching")

	var onTop string
	b.Run(`{
		const box = document.querySelector(".filter").getBoundingClientRect();
		document.elementFromPoint(box.left + 20, box.top + 8).tagName;
	}`, &onTop)
	require.Equal(t, "INPUT", onTop)
}

func TestPage_TileOfPausesListsWhatItCounts(t *testing.T) {
	t.Parallel()

	for name, change := range map[string]func(f *fakeGroup){
		"abandoned": func(f *fakeGroup) {
			f.checkpoint("gone", 1)
			f.put("control/abandoned", map[string]any{"partitions": []string{"gone"}, "counted": 1})
			f.put("control/pause/gone", map[string]any{"set_by": "ann", "set_at": time.Now()})
		},
		"lost": func(f *fakeGroup) {
			f.put("control/pause/2", map[string]any{"lost": true, "failed": true, "set_at": time.Now()})
			f.release("2")
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()

			f, b, _, _ := start(t, 4)
			change(f)
			f.put("control/pause/1", map[string]any{"set_by": "ann", "set_at": time.Now()})
			f.release("1")

			b.Open("#/" + group)
			b.Shows("#findings", "by ann")
			b.Await(`/^1\t.*paused/m.test(document.querySelector("#partitions").innerText)`)
			b.Click(`#sums a[href*="paused"]`)
			b.Shows("#partitions .pager", "matching")

			var counted, listed int
			b.Run(`Number(document.querySelector('#sums a[href*="paused"]').innerText)`, &counted)
			b.Run(`document.querySelectorAll("#partitions tbody tr").length`, &listed)
			require.Equal(t, counted, listed)
		})
	}
}

func TestPage_FiltersThatBeginWithState(t *testing.T) {
	t.Parallel()

	f, b, _, _ := start(t, 4)
	f.own("state:ca", owner(0), "", "")
	f.put("control/pause/1", map[string]any{"set_by": "ann", "set_at": time.Now()})
	f.release("1")

	b.Open("#/" + group)
	b.Shows("#sums", "4 of 5")

	for _, filter := range []string{"state:%20paused", "state:c"} {
		b.Open("#/" + group)
		b.Lacks("#partitions", "match")
		b.Open("#/" + group + "?filter=" + filter)
		b.Shows("#partitions", "match")

		var shown string
		b.Run(`document.querySelector("#partitions").innerText`, &shown)
		assert.Contains(t, shown, "1 matching", filter)
	}
}

func TestPage_TileGoesToTableAgain(t *testing.T) {
	t.Parallel()

	f, b, _, _ := start(t, 60)
	f.put("control/pause/1", map[string]any{"set_by": "ann", "set_at": time.Now()})
	f.release("1")

	b.Look(1280, 600, false)
	b.Open("#/" + group)
	b.Click("#sums a")
	b.Await("scrollY > 0")

	b.Run("scrollTo(0, 0)", nil)
	b.Await("history.state.top === 0")
	b.Click("#sums a")
	b.Await("scrollY > 0")
}
