//go:build integration

package page

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/server/v3/embed"

	"github.com/tenure-go/tenure/integration/testkit/brokengroups"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// The page shows the cause of each problem and the next step, even on a phone. With TENURE_PICTURES=FOLDER, the test
// saves screenshots there.
func TestPage_ExplainsProblems(t *testing.T) {
	etcd := etcdtest.Start(t, func(cfg *embed.Config) { cfg.QuotaBackendBytes = 512 << 10 })
	brokengroups.Put(t, etcd.Client(t))
	url, _ := monitor(t, etcd.Endpoints(), "--public-errors")
	b := openPage(t, url)
	look := func(name string) {
		for size, width := range map[string]int{"phone": 390, "desktop": 1280} {
			b.Look(width, 844, size == "phone")
			b.Await(`document.documentElement.scrollWidth <= innerWidth`)
			if folder := os.Getenv("TENURE_PICTURES"); folder != "" {
				file := filepath.Join(folder, strings.ReplaceAll(name, "/", "-")+"-"+size+".png")
				require.NoError(t, os.WriteFile(file, b.Picture(), 0o600))
			}
		}
	}
	for _, broken := range brokengroups.All() {
		b.Shows("#groups", broken.Group)
	}
	b.Shows("#groups", "the planner a does not act")
	for _, broken := range brokengroups.All() {
		b.Run(`location.hash = "#/local/`+broken.Group+`"`, nil)
		b.Look(390, 844, true)
		b.Shows("#findings", broken.Cause)
		b.Shows("#findings", broken.Next)
		look(broken.Group)
	}
	b.Run(`location.hash = "#/local/partition/fails/0"`, nil)
	b.Shows("#partition dl", "certificate has expired")
	b.Shows("#partition dl", "of db-1") // the rest of the error, as for workers that have written it
	b.Shows("#partition dl", "To retry immediately")
	look("detail")
	etcd.FillUp(t)
	for _, address := range []string{"#/", "#/local/partition/fails"} {
		b.Run(`location.hash = "`+address+`"`, nil)
		b.Shows("#cut", "etcd is out of space")
		b.Shows("#cut", "etcdctl compact ")
		b.Shows("#live", "etcd has a problem")
		b.Await(`document.querySelector("main.old") === null`) // The page still shows the present.
		look("full" + strings.ReplaceAll(address, "#", ""))
	}
}
