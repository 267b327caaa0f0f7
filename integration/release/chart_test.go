package release

import (
	"cmp"
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestChart_InstallsFromRelease in integration/deploy also installs it in a cluster.
func TestChart_LintsAndRenders(t *testing.T) {
	u := newUser(t)
	helm, chart := cmp.Or(os.Getenv("HELM"), "helm"), u.download("tenure-*.tgz")
	u.run(helm, "lint", "--strict", chart, "--set=networkPolicy.enabled=true")
	manifests := u.run(helm, "template", "shop", chart,
		"--set=networkPolicy.enabled=true,prometheusRule.enabled=true,dashboard.enabled=true")
	for _, want := range []string{
		"name: shop-fleet", "name: shop-monitor", "image: ghcr.io/tenure-go/tenure:", "alert: Tenure", `"panels"`,
	} {
		require.Contains(t, manifests, want)
	}
}
