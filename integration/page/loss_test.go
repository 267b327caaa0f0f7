//go:build integration

package page

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// With TENURE_PICTURES=FOLDER, the test saves screenshots there.
func TestPage_ReportsLossOnceAboveAllGroups(t *testing.T) {
	const hub = "shop.servicebus.windows.net/orders/"

	etcd := etcdtest.StartProcesses(t, 1)
	client := etcd.Client(t)
	newFakeGroup(t, client, hub+"billing").fill(100, 2)
	for _, name := range []string{"nightly", "warehouse-replenishment", "audit"} {
		newFakeGroup(t, client, hub+name).checkpoint("0", 7)
	}

	url, _ := monitor(t, etcd.Endpoints())
	b := openPage(t, url)
	b.Shows("#groups", "nightly")
	b.Await(`document.querySelector("#loss") === null`)

	look := func(name string) {
		for size, width := range map[string]int{"phone": 390, "desktop": 1280} {
			b.Look(width, 1000, size == "phone")
			b.Await(`document.documentElement.scrollWidth <= innerWidth`)

			if folder := os.Getenv("TENURE_PICTURES"); folder != "" {
				require.NoError(t, os.WriteFile(filepath.Join(folder, name+"-"+size+".png"), b.Picture(), 0o600))
			}
		}
	}

	// All groups vanish.
	etcd.Wipe(0)
	etcd.Restart(0)
	b.Shows("#loss", "4 groups are LOST")

	// One group heals, and another starts over.
	client = etcd.Client(t)
	billing := newFakeGroup(t, client, hub+"billing")
	billing.put("control/lost", map[string]any{"revision": 48211, "noticed_at": time.Now()})
	billing.fill(4, 2)
	newFakeGroup(t, client, hub+"audit").checkpoint("0", 0)

	b.Shows("#loss", "2 groups are LOST")
	b.Shows("#loss", "1 group has healed")
	b.Shows("#loss", "1 group has checkpoints that no process has put back")
	b.Shows("#loss", "tenure checkpoint import GROUP FILE --lost")
	b.Await(`document.querySelector("#loss + #groups") !== null`)
	b.Await(`document.body.innerText.split("etcd has lost its data").length === 2`)
	look("loss")

	// The first link leads to a lost group, whose page has its own command.
	b.Click("#loss a")
	b.Shows("#findings", "tenure checkpoint import "+hub+"nightly FILE --lost")
	b.Await(`document.querySelector("#loss") === null`)
	look("lost-group")
}
