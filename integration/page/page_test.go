//go:build integration

package page

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/internal/tenurebin"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

func TestMain(m *testing.M) { tenurebin.Main(m) }

// fakeGroup writes the records of a group to etcd, without members.
type fakeGroup struct {
	t      *testing.T
	client *clientv3.Client
	lease  clientv3.LeaseID
	prefix string
}

func newFakeGroup(t *testing.T, client *clientv3.Client, group string) *fakeGroup {
	t.Helper()
	granted, err := client.Grant(t.Context(), 600)
	require.NoError(t, err)
	return &fakeGroup{t, client, granted.ID, "/tenure/v1/" + group + "/"}
}

func (f *fakeGroup) put(key string, value any) {
	f.t.Helper()
	text, err := json.Marshal(value)
	require.NoError(f.t, err)
	_, err = f.client.Put(f.t.Context(), f.prefix+key, string(text), clientv3.WithLease(f.lease))
	require.NoError(f.t, err)
}

func (f *fakeGroup) member(id, host, version string) {
	f.put("member/"+id, map[string]any{
		"owner_id": id, "instance": id, "weight": 1, "started_at": time.Now().Add(-3 * time.Hour), "host": host,
		"process_id": 7, "tenure_version": "v0.1.0", "program_version": version,
	})
	f.put("assignment/"+id, map[string]any{"partitions": []string{}})
}

func (f *fakeGroup) own(partition, owner, before, reason string) {
	f.ownSince(time.Now(), partition, owner, before, reason)
}

func (f *fakeGroup) ownSince(since time.Time, partition, owner, before, reason string) {
	f.put("ownership/"+partition, map[string]any{
		"owner_id": owner, "last_modified_time": since, "previous_owner": before, "reason": reason,
	})
}

func (f *fakeGroup) checkpoint(partition string, sequence int64) {
	number, _ := strconv.Atoi(partition)
	f.put("checkpoint/"+partition, map[string]any{
		"sequence_number": sequence, "last_modified_time": time.Now(), "arrivals": 60 * (200 + number*7),
	})
}

// fill writes the records of members that share all partitions.
func (f *fakeGroup) fill(partitions, members int) {
	f.t.Helper()
	ids := make([]string, partitions)
	for i := range ids {
		ids[i] = strconv.Itoa(i)
	}
	for m := range members {
		f.member(owner(m), fmt.Sprintf("node-%d", m%3), "1.4.2")
	}
	for i, id := range ids {
		f.ownSince(time.Now().Add(-time.Hour), id, owner(i%members), "", "it was unowned")
		f.checkpoint(id, 1000)
	}
	slices.Sort(ids)
	f.put("control/partitions", map[string]any{"partitions": ids})
	f.put("planner/current", map[string]any{"owner_id": owner(0), "since": time.Now().Add(-2 * time.Hour)})
}

func owner(i int) string { return fmt.Sprintf("billing-%d", i) }

// monitor runs "tenure monitor" and returns the page's address.
func monitor(t *testing.T, endpoints []string, args ...string) (url string, process *os.Process) {
	t.Helper()
	command := testkit.Command(tenurebin.Path(t), append([]string{
		"monitor", "--endpoints", strings.Join(endpoints, ","),
		"--metrics-addr", "127.0.0.1:0", "--log-format", "json"}, args...)...)
	command.Env = append(os.Environ(), "TZ=America/New_York") // The page must not show this zone.
	log, err := command.StderrPipe()
	require.NoError(t, err)
	require.NoError(t, command.Start())
	t.Cleanup(func() {
		_ = command.Process.Signal(os.Interrupt) // fails if the test has stopped it
		_ = command.Wait()
	})
	for lines := bufio.NewScanner(log); lines.Scan(); {
		var line struct{ URL string }
		require.NoError(t, json.Unmarshal(lines.Bytes(), &line))
		if line.URL != "" {
			go func() { _, _ = io.Copy(io.Discard, log) }()
			return line.URL, command.Process
		}
	}
	require.Fail(t, "the log does not contain the page's address")
	return "", nil
}

func (f *fakeGroup) release(partition string) { f.remove("ownership/" + partition) }

func (f *fakeGroup) removeMember(member string) { f.remove("member/" + member) }

func (f *fakeGroup) remove(key string) {
	f.t.Helper()
	_, err := f.client.Delete(f.t.Context(), f.prefix+key)
	require.NoError(f.t, err)
}

const group = "shop.servicebus.windows.net/orders/billing"

// start runs a monitor for a group with four members, and opens the page.
func start(t *testing.T, partitions int) (f *fakeGroup, b *browserPage, etcd *etcdtest.Cluster, process *os.Process) {
	t.Helper()
	etcd = etcdtest.Start(t)
	f = newFakeGroup(t, etcd.Client(t), group)
	f.fill(partitions, 4)
	url, process := monitor(t, etcd.Endpoints())
	b = openPage(t, url)
	b.Shows("#groups", group)
	return f, b, etcd, process
}

// maxCacheTime is how long the monitor may serve a group's previous state after it has computed it.
const maxCacheTime = time.Second

// The page shows a move in a quiet group within 200 ms of its commit.
func TestPage_ShowsMovesPromptly(t *testing.T) {
	testkit.Within(t, 200*time.Millisecond, func(t *testing.T) testkit.Interval { return medianMove(t, maxCacheTime) })
}

// A move that follows another one also waits for the monitor's cache.
func TestPage_ShowsSuccessiveMovesAfterCacheTime(t *testing.T) {
	testkit.Within(t, maxCacheTime+200*time.Millisecond, func(t *testing.T) testkit.Interval { return medianMove(t, 0) })
}

// medianMove moves a partition five times, each after a pause, and returns the median time until the page shows it.
func medianMove(t *testing.T, pause time.Duration) testkit.Interval {
	f, b, _, _ := start(t, 8)
	b.Run(`location.hash = "#/`+group+`"`, nil)
	b.Shows("#partitions", "billing-3")

	var moves []testkit.Interval
	for i := range 5 {
		<-time.After(pause)

		f.own("5", "mover-"+strconv.Itoa(i), "billing-1", "to balance")
		committed := time.Now()
		b.Await(fmt.Sprintf(`document.querySelector("#partitions tbody").innerText.includes("mover-%d") &&
			(window.seen = Date.now())`, i))
		var seen int64
		b.Run("window.seen", &seen)
		moves = append(moves, testkit.Interval{Start: committed, Length: time.UnixMilli(seen).Sub(committed)})
	}
	b.Shows("#changes", "partition 5 mover-3 -> mover-4: to balance")

	slices.SortFunc(moves, func(a, b testkit.Interval) int { return cmp.Compare(a.Length, b.Length) })
	t.Logf("moves were shown after %v to %v", moves[0].Length, moves[len(moves)-1].Length)

	return moves[len(moves)/2]
}

// The page shows the planner, and the partitions that are moving.
func TestPage_ShowsPlanner(t *testing.T) {
	f, b, _, _ := start(t, 8)
	b.Look(1280, 860, false) // On a small screen, the page hides the states of partitions.
	b.Run(`location.hash = "#/`+group+`"`, nil)
	b.Shows("#members", "planner: billing-0 for 2h")
	f.remove("planner/current")
	b.Shows("#members", "no planner")
	f.put("assignment/billing-1", map[string]any{"partitions": []string{"1", "2"}})
	b.Shows("#partitions", "moving to billing-1")
	f.put("planner/current", map[string]any{"owner_id": "billing-3", "since": time.Now()})
	b.Shows("#changes", "billing-3 is the planner")
}

func TestPage_ShowsOwnLimit(t *testing.T) {
	f, b, _, _ := start(t, 8)
	b.Run(`location.hash = "#/`+group+`"`, nil)

	f.put("control/stuck-after", map[string]any{"seconds": 26 * 3600})
	b.Shows("#sums", "1d02h")

	f.put("control/stuck-after", map[string]any{"never": true})
	b.Shows("#sums", "never")

	f.remove("control/stuck-after")
	b.Await(`!document.querySelector("#sums").innerText.includes("Stuck-after limit")`)
}

// Failing groups come first. Groups without members come last, without an alarm. Names wrap only after punctuation, and
// a long version does not push a member's state out of view.
func TestPage_OrdersAndWrapsGroupList(t *testing.T) {
	f, b, _, _ := start(t, 8)
	idle := newFakeGroup(t, f.client, "shop.servicebus.windows.net/archive/nightly")
	idle.checkpoint("0", 7)
	failing := newFakeGroup(t, f.client, "shop.servicebus.windows.net/orders/warehouse-replenishment")
	failing.fill(8, 2)
	failing.put("report/failure/3", map[string]any{"owner_id": owner(1), "count": 3})
	failing.member("billing-0", "ip-10-0-0-7.eu-central-1.compute.internal", "2026.12.23-3f9ab21c4d5e6f708192")
	b.Shows("#groups tbody tr:first-child.problem", "warehouse-replenishment")
	b.Shows("#groups tbody tr:last-child:not(.problem)", "not running")
	b.Look(390, 844, false)
	b.Await(`innerWidth === 390 &&
		(({ scrollWidth, clientWidth }) => scrollWidth <= clientWidth)(document.querySelector("#groups .scroll"))`)
	b.Await(`(() => {
		const segments = [...document.querySelector("#groups a").children];
		const text = segments.flatMap((segment) => [...segment.childNodes]).filter((node) => node.data);
		const range = document.createRange();
		return text.every((node) => (range.selectNode(node), range.getClientRects().length === 1));
	})()`)
	b.Look(1280, 860, false)
	b.Run(`location.hash = "#/shop.servicebus.windows.net/orders/warehouse-replenishment"`, nil)
	b.Shows("#members", "2026.12.23")
	b.Await(`(() => {
		const state = [...document.querySelectorAll("#members td")].find((cell) => cell.innerText === "joined");
		return state.getBoundingClientRect().right <= document.querySelector("#members").getBoundingClientRect().right;
	})()`)
}

// The page shows the age of the oldest checkpoint. Partitions that the hub no longer has do not count.
func TestPage_ShowsOldestCheckpoint(t *testing.T) {
	f, b, _, _ := start(t, 8)
	f.put("checkpoint/99", map[string]any{"sequence_number": 1, "last_modified_time": time.Now().Add(-5 * time.Hour)})
	b.Run(`location.hash = "#/`+group+`"`, nil)
	b.Shows("#partitions", "removed")
	b.Await(`/Oldest checkpoint\s+\d+s/.test(document.querySelector("#sums").innerText)`)
	f.put("checkpoint/7", map[string]any{"sequence_number": 1000, "last_modified_time": time.Now().Add(-3 * time.Hour)})
	b.Await(`/Oldest checkpoint\s+3h/.test(document.querySelector("#sums").innerText)`)
}

// A user can open a partition's history with the keyboard alone.
func TestPage_KeyboardNavigation(t *testing.T) {
	f, b, _, _ := start(t, 12)
	f.own("7", "billing-2", "billing-3", "released by an operator")
	b.Press("/")
	for _, key := range "billing" {
		b.Press(string(key))
	}
	b.Await(`document.activeElement.value === "billing"`)
	for range 12 { // skips the column headers
		b.Press("Tab")
		var text string
		if b.Run(`document.activeElement.innerText`, &text); text == group {
			break
		}
	}
	b.Press("Enter")
	b.Shows("#partitions", "billing-2")
	b.Press("/")
	b.Press("7")
	b.Await(`document.querySelectorAll("#partitions tbody tr").length === 1`)
	for range 12 {
		b.Press("Tab")
		var text string
		if b.Run(`document.activeElement.innerText`, &text); text == "7" {
			break
		}
	}
	b.Press("Enter")
	b.Shows("#partition .moves", "billing-2: released by an operator")
	b.Shows("#partition .moves", "billing-3: it was unowned")
	b.Press("Escape")
	b.Await(`document.querySelector("#partition") === null`)
	b.Press("Escape")
	b.Await(`document.querySelector("#groups") !== null`)
}

// A large group fits on a phone in both color schemes, with its problems first.
func TestPage_LargeGroupFitsPhone(t *testing.T) {
	f, b, _, _ := start(t, 1000)
	f.put("report/failure/999", map[string]any{"owner_id": owner(3), "count": 3})
	b.Shows("#groups .problem", "1 failing")
	b.Run(`location.hash = "#/`+group+`"`, nil)
	b.Shows("#sums", "1,000 of 1,000")
	b.Shows("#partitions tbody tr:first-child", "FAILING")
	b.Shows("#partitions .pager", "1 to 100 of 1,000")
	var colors [2]string
	for i, dark := range []bool{false, true} {
		b.Look(390, 844, dark)
		b.Await(`innerWidth === 390 && document.documentElement.scrollWidth <= 390`)
		b.Await(`document.documentElement.scrollHeight < 6000`)
		b.Await(`[...document.querySelectorAll("#group .scroll")].every((e) => e.scrollWidth <= e.clientWidth)`)
		b.Run(`getComputedStyle(document.body).backgroundColor`, &colors[i])
	}
	require.NotEqual(t, colors[0], colors[1])
}

// The page warns that its data may be stale if it lost its connection to the monitor, or the monitor lost etcd.
func TestPage_WarnsWhenDisconnected(t *testing.T) {
	_, b, etcd, process := start(t, 4)
	etcd.Node(0).Stop()
	b.Shows("#cut", "etcd has not responded for ")
	b.Await(`document.querySelector("main.old") !== null`)
	etcd.Node(0).Restart()
	b.Await(`document.querySelector("#cut li") === null`)
	require.NoError(t, process.Kill())
	b.Shows("#cut", "Disconnected from the monitor since")
	b.Shows("#live", "disconnected")
}

// The page escapes names.
func TestPage_EscapesNames(t *testing.T) {
	f, b, _, _ := start(t, 2)
	const evil = `<img src=x onerror="window.bad=1"><b>x`
	f.own("0", evil, evil, evil)
	f.member(evil, evil, evil)
	b.Run(`location.hash = "#/`+group+`/0"`, nil)
	b.Shows("#partitions", evil)
	b.Shows("#members", evil)
	b.Shows("#partition .moves", evil)
	b.Await(`document.querySelector("main b, main img") === null && window.bad === undefined`)
}

// The page shows the errors of handlers and checks only if the monitor has --public-errors.
func TestPage_ShowsErrorsOnlyIfPublic(t *testing.T) {
	etcd := etcdtest.Start(t)
	f := newFakeGroup(t, etcd.Client(t), group)
	f.fill(4, 2)

	// The secret is in all places where members write errors.
	const secret = "boom of customer 7"
	f.put("report/failure/2", map[string]any{
		"owner_id": owner(0), "count": 7, "error": secret + "\n" + secret, "since": time.Now(),
	})
	f.put("member/"+owner(1), map[string]any{
		"owner_id": owner(1), "instance": owner(1), "health": "unsteady", "check_error": secret,
	})
	f.put("control/finished/3", map[string]any{"failed": true, "error": secret})
	f.put("report/failure/1", secret) // is corrupt
	f.remove("ownership/3")
	url, _ := monitor(t, etcd.Endpoints())
	public, _ := monitor(t, etcd.Endpoints(), "--public-errors")

	// Without the flag, no response contains it.
	for _, path := range []string{
		"/state", "/state?partition=2&group=" + group, "/moves?partition=3&group=" + group, "/metrics", "/readyz",
	} {
		response, err := http.Get(url + path)
		require.NoError(t, err)
		text, err := io.ReadAll(response.Body)
		require.NoError(t, errors.Join(err, response.Body.Close()))
		require.Equal(t, http.StatusOK, response.StatusCode, "%s: %s", path, text)
		require.NotContains(t, string(text), "boom", path)
	}

	// The page shows what is failing, and which command prints the error.
	b := openPage(t, url+"/#/"+group+"/2")
	b.Look(1280, 860, false)
	b.Shows("#partition dl", "tenure partition show ")
	b.Shows("#members", "check unsteady")
	b.Shows("#findings", "is failing")
	b.Shows("#findings", "it cannot be decoded")
	b.Shows("#partitions", "FAILED")
	b.Await(`!document.body.innerText.includes("boom")`)
	f.put("member/"+owner(1), map[string]any{
		"owner_id": owner(1), "instance": owner(1), "health": "failing", "check_error": secret,
	})
	f.put("control/pause/1", map[string]any{"reason": "for maintenance", "set_by": "ann", "set_at": time.Now()})
	b.Shows("#changes", "member billing-1 keeps failing its check")
	b.Shows("#changes", "for maintenance") // An operator wrote it for others.
	b.Await(`!document.body.innerText.includes("boom")`)

	// With the flag, it shows the errors.
	b.Go(public + "/#/" + group + "/2")
	b.Shows("#partition dl", secret)
	b.Shows("#changes", secret)
	b.Shows("#findings", "keeps failing its check: "+secret)
	b.Run(`location.hash = "#/`+group+`/3"`, nil)
	b.Shows("#partition .moves", "failed permanently: "+secret)
}

// The page works in six tabs, although a browser opens only six connections to a host for all of them together.
func TestPage_WorksInSixTabs(t *testing.T) {
	etcd := etcdtest.Start(t)
	f := newFakeGroup(t, etcd.Client(t), group)
	f.fill(4, 2)
	url, _ := monitor(t, etcd.Endpoints())
	url += "/#/" + group

	// Six tabs follow the group.
	first := openPage(t, url)
	first.Shows("#live", "live")
	last := first
	for range 5 {
		last = first.Tab(url)
		last.Shows("#live", "live")
	}

	// The history of a partition needs another request.
	first.Run(`location.hash = "#/`+group+`/2"`, nil)
	first.Shows("#partition .moves", "billing-0: it was unowned")

	// The tabs still show changes.
	f.put("control/pause/2", map[string]any{"reason": "poisoned", "set_by": "ann", "set_at": time.Now()})
	first.Shows("#partition", "paused")
	last.Shows("#changes", "poisoned")
}
