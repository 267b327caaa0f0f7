//go:build integration

package page

import (
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// This file tests names in other scripts than Latin.

// namesInScripts returns names that read from right to left, are wide, or have characters of several code points.
//
//nolint:gosmopolitan // Other scripts are the point.
func namesInScripts() []string {
	return []string{
		"ירושלים", "شركة النور", "סניף 12 (צפון)", "東京第一支店", "👨\u200d👩\u200d👧\u200d👦 family",
		"team 👩\u200d👩\u200d👧\u200d👦", "Müller & Söhne GmbH", "Cre\u0300me bru\u0302le\u0301e", "O'Brien (UK) Ltd.",
	}
}

// openTenantsInScripts opens a group with those names. Two are paused, and three are failing.
func openTenantsInScripts(t *testing.T) *browserPage {
	t.Helper()

	f, b, _, _ := start(t, 1)
	address := "local/" + url.PathEscape("מכירות") + "/" + url.PathEscape("فواتير")
	tenants := newFakeGroup(t, f.client, address)
	tenants.fill(2, 2)

	for i, name := range namesInScripts() {
		id := url.PathEscape(name)
		tenants.checkpoint(id, 7)
		tenants.ownSince(time.Now().Add(-time.Hour), id, owner(i%2), "", "it was unowned")

		switch i {
		case 0, 1, 8:
			tenants.put("report/failure/"+id, map[string]any{"owner_id": owner(i % 2), "count": 3})
		case 2, 3:
			tenants.put("control/pause/"+id, map[string]any{"set_by": "ann", "reason": "unpaid"})
			tenants.release(id)
		}
	}

	b.Open("#/" + address)
	b.Shows("#findings", "O'Brien")

	return b
}

func TestPage_ChartShowsNamesAsTableDoes(t *testing.T) {
	t.Parallel()

	b := openTenantsInScripts(t)
	b.Look(1280, 860, false)

	// This returns the characters of an element from left to right, and marks those that are outside their box.
	b.Run(`window.layoutOf = (element) => {
		const boxes = [], range = document.createRange();
		for (const walker = document.createTreeWalker(element, NodeFilter.SHOW_TEXT); walker.nextNode();) {
			for (const { index, segment } of new Intl.Segmenter().segment(walker.currentNode.data)) {
				range.setStart(walker.currentNode, index);
				range.setEnd(walker.currentNode, index + segment.length);
				const box = range.getBoundingClientRect(), parent = walker.currentNode.parentNode.getBoundingClientRect();
				boxes.push({ segment, left: box.left, fits: box.left > parent.left - 1 && box.right < parent.right + 1 });
			}
		}
		return boxes.sort((a, b) => a.left - b.left).map((box) => box.fits ? box.segment : "(cut)");
	}`, nil)

	for _, name := range namesInScripts() {
		var inChart, inTable []string
		b.Run(fmt.Sprintf(`layoutOf([...document.querySelectorAll(".line")].find((a) => a.title === %q))`, name), &inChart)
		b.Run(fmt.Sprintf(`layoutOf([...document.querySelectorAll("td a")].find((a) => a.textContent === %q))`, name),
			&inTable)

		require.Equal(t, inTable, inChart)
		require.NotContains(t, inChart, "(cut)")
	}
}

// With TENURE_PICTURES=FOLDER, the test saves screenshots there.
func TestPage_FitsNamesInAnyScript(t *testing.T) {
	t.Parallel()

	b := openTenantsInScripts(t)
	look := func(name string, height int) {
		for size, width := range map[string]int{"phone": 390, "desktop": 1280} {
			b.Look(width, height, false)
			b.Await(fmt.Sprintf(`innerWidth === %d && document.documentElement.scrollWidth <= innerWidth`, width))

			if folder := os.Getenv("TENURE_PICTURES"); folder != "" {
				require.NoError(t, os.WriteFile(filepath.Join(folder, name+"-"+size+".png"), b.Picture(), 0o600))
			}
		}
	}

	look("scripts-group", 1900)

	b.Click(fmt.Sprintf("[data-partition=%q]", namesInScripts()[2]))
	b.Shows("#partition dl", "tenure partition resume")
	look("scripts-partition", 600)

	b.Open("#/")
	b.Shows("#groups tbody", "failing")
	look("scripts-groups", 400)
}
