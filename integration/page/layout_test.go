//go:build integration

package page

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// A job shows how many parts are done, running, waiting and failed. While it runs, no part is called
// unowned.
func TestPage_ShowsJobProgress(t *testing.T) {
	f, b, _, _ := start(t, 1)
	job := newFakeGroup(t, f.client, "local/invoices/may")
	job.put("control/partitions", map[string]any{"partitions": []string{"asia", "eu", "uk", "us"}})
	job.put("control/kind", map[string]any{"kind": "job"})
	job.put("member/a", map[string]any{"owner_id": "a"})
	job.put("control/finished/eu", map[string]any{})
	job.put("control/finished/uk", map[string]any{"failed": true})
	job.own("us", "a", "", "it was unowned")
	b.Shows("#groups", "1 of 4 parts done, 1 running, 1 waiting, 1 FAILED")
	b.Run(`location.hash = "#/local/invoices/may"`, nil)
	b.Await(`/done\s+1 of 4\s+Running\s+1\s+Waiting\s+1\s+Failed\s+1/.test(document.querySelector("#sums").innerText)`)
	job.put("control/finished/us", map[string]any{})
	job.release("us")
	b.Shows("#changes", "partition us is done")
	b.Shows("#legend", "done")
	b.Shows("#legend", "failed")
	b.Await(`!document.body.innerText.includes("unowned")`)
}

// Names of pods fit on one line of a phone, tables have no empty columns, and commands break only between arguments.
// The timeline marks a failure, even for a page that is opened afterwards.
func TestPage_LaysOutFleetOfPods(t *testing.T) {
	f, b, _, _ := start(t, 1)
	pods := newFakeGroup(t, f.client, "local/orders/pods")
	const first, second = "billing-consumer-7d9f8b6c54-x2k4p", "billing-consumer-7d9f8b6c54-q8wzt"
	pods.member(first, first, "")
	pods.member(second, second, "")
	pods.own("0", first, "", "it was unowned")
	pods.own("1", second, "", "it was unowned")
	pods.put("ownership/2", map[string]any{"owner_id": "2f1c3a90-1111-4222-8333-444455556666", "host": "web-3"})
	b.Shows("#groups", "1 SDK client")
	pods.put("report/failure/1", map[string]any{"owner_id": second, "count": 3, "since": time.Now()})
	b.Shows("#groups .problem", "1 failing")
	pods.remove("report/failure/1")
	b.Await(`!document.querySelector("#groups").innerText.includes("failing")`)

	b.Look(1280, 860, false)
	b.Run(`location.hash = "#/local/orders/pods"`, nil)
	b.Shows("#legend", "failing")
	b.Shows("#changes", "partition 1 is no longer failing")
	b.Shows("#members", "web-3/2f1c")
	b.Await(`document.querySelector("#partitions thead").innerText.match(/\w+/g).join() === "Partition,Owner,Since"`)

	pods.put("assignment/"+second, map[string]any{"partitions": []string{"0", "1"}})
	b.Shows("#findings", "moving from "+first+" to "+second)
	b.Shows("#findings code", "tenure partition release local/orders/pods 0 --force")
	b.Shows("#findings code .word", "--force")
	for width := 300; width <= 390; width += 10 {
		b.Look(width, 844, false)
		b.Await(fmt.Sprintf(`innerWidth === %d && [...document.querySelectorAll("code .word, td .owner")].every((e) => {
			const range = document.createRange();
			range.selectNodeContents(e);
			return range.getBoundingClientRect().height < 30;
		})`, width))
	}
}

// The timeline names each partition of a group of 52, and shortens a name that would leave no room for the owners.
func TestPage_LabelsTimelineOfTenants(t *testing.T) {
	f, b, _, _ := start(t, 1)
	b.Look(1280, 860, false)

	ids := []string{"acme-" + strings.Repeat("holding-", 15) + "europe"}
	for i := range 51 {
		ids = append(ids, fmt.Sprintf("tenant-%02d", i))
	}

	newFakeGroup(t, f.client, "local/tenants/sync").put("control/partitions", map[string]any{"partitions": ids})
	b.Run(`location.hash = "#/local/tenants/sync"`, nil)

	b.Await(`document.querySelectorAll("#chart .label").length === 52`)
	b.Await(`(() => {
		const label = document.querySelector("#chart .label");
		const [start, end] = label.children;
		return start.scrollWidth > start.clientWidth && end.textContent === "europe" &&
			end.getBoundingClientRect().right <= label.getBoundingClientRect().right;
	})()`)
}

// A partition that no member lists any more needs no owner, so the timeline does not call it unowned.
func TestPage_ShowsRemovedPartitionInTimeline(t *testing.T) {
	const showsRemoved = `/removed/.test(document.querySelector("#legend").innerText) &&
		!/unowned/.test(document.querySelector("#legend").innerText)`

	f, b, _, _ := start(t, 4)
	b.Run(`location.hash = "#/`+group+`"`, nil)
	b.Shows("#legend", owner(3))

	// The sources of all members drop partition 3, and its owner releases it.
	for i := range 4 {
		f.put("member/"+owner(i), map[string]any{"owner_id": owner(i), "lacks": []string{"3"}, "dropped": "1"})
	}

	f.release("3")
	b.Await(showsRemoved)

	// A page that is opened afterwards shows the same.
	var address string
	b.Run("location.href", &address)
	b.Tab(address).Await(showsRemoved)
}
