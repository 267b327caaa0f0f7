//go:build integration

package page

import (
	"fmt"
	"net/url"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
)

// This file tests that tables show what the user has asked for, and do not change under their hands.

func TestPage_MemberLinksToExactlyItsPartitions(t *testing.T) {
	t.Parallel()

	f, b, _, _ := start(t, 1)
	tenants := newFakeGroup(t, f.client, "local/tenants/sync")
	tenants.fill(24, 12)
	tenants.own("acme", "Billing 1%", "", "")
	b.Open("#/local/tenants/sync")

	// The names of billing-10 and billing-11 begin with that of billing-1.
	for member, want := range map[string]string{owner(1): "1,13", "Billing 1%": "acme"} {
		b.Click(fmt.Sprintf("#members a:has([title=%q])", member))
		b.Await(fmt.Sprintf(`[...document.querySelectorAll("[data-partition]")].map((a) => a.innerText).join() === %q`, want))
	}
}

func TestPage_KeepsColumnThatIsEmptyOnThisPage(t *testing.T) {
	t.Parallel()

	f, b, _, _ := start(t, 250)
	f.put("report/failure/7", map[string]any{"owner_id": owner(3), "count": 3})
	b.Look(1280, 860, false)
	b.Open("#/" + group)
	b.Shows(firstRow, "FAILING")

	// Both orders have the one state first.
	for _, direction := range []string{"ascending", "descending"} {
		b.Click("#partitions th.state a")
		b.Shows(`#partitions th[aria-sort="`+direction+`"]`, "State")
		b.Shows(firstRow, "FAILING")
	}

	b.Open("#/" + group + "?page=2")
	b.Shows("#partitions .pager", "101 to 200")
	b.Shows("#partitions thead", "State")

	// No group has a lag, but the user must be able to end that order.
	b.Open("#/?sort=lag")
	b.Shows("#groups tbody", group)
	b.Shows("#groups th[aria-sort]", "Lag")
}

func TestPage_KeepsFocusInPager(t *testing.T) {
	t.Parallel()

	_, b, _, _ := start(t, 250)
	b.Open("#/" + group)
	b.Shows("#partitions .pager", "1 to 100")
	b.Run(`document.querySelector("#partitions .pager a:last-child").focus()`, nil)

	// The second of these pages is the last.
	for _, rows := range []string{"101 to 200", "201 to 250"} {
		b.Run(`window.plainFetch = fetch;
			window.held = Promise.withResolvers();
			window.fetch = (...request) => held.promise.then(() => plainFetch(...request))`, nil)
		b.Press("Enter")
		b.Shows("#partitions .pager", "Not loaded yet")

		b.Run(`window.fetch = plainFetch; held.resolve()`, nil)
		b.Shows("#partitions .pager", rows)

		var focused string
		b.Run("document.activeElement.textContent", &focused)
		require.Equal(t, "Next", focused)
	}
}

func TestPage_ShowsRatesBelowOne(t *testing.T) {
	t.Parallel()

	_, b, _, _ := start(t, 4)
	b.Look(1280, 860, false)

	// Real rates depend on when the monitor sees each checkpoint, so the test replaces them in its responses.
	b.Run(`const plainFetch = fetch;
		window.fetch = async (...request) => {
			const response = await plainFetch(...request);
			const text = (await response.text()).replace(/"rate":[-\d.]+/g, '"rate":' + window.rate);
			return new Response(text.replaceAll('"filled":[', '"filled":["rate",'), response);
		}`, nil)

	for rate, want := range map[float64]string{0.49: "0.5", 0.01: "<0.1", 1234.4: "1,234"} {
		b.Run("window.rate = "+strconv.FormatFloat(rate, 'f', -1, 64), nil)
		b.Open("#/" + group)
		b.Shows("#sums", want)
		b.Shows(firstRow, want)
	}
}

func TestPage_OpensShortLinkInItsCase(t *testing.T) {
	t.Parallel()

	f, b, _, _ := start(t, 1)
	tenants := newFakeGroup(t, f.client, "local/tenants/sync")
	names := []string{"Acme", "acme", "Müller/UK"}

	for i, name := range names {
		tenants.own(url.PathEscape(name), owner(i), "", "")
	}

	for i, name := range names {
		b.Open("#/tenants/sync/" + name)
		b.Shows("#partition h2", name)
		b.Shows("#partition dl", owner(i))
	}
}
