//go:build integration

package surface_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"sigs.k8s.io/yaml"
)

// readMetrics returns the metrics in docs/reference.md, with their labels. TestMetrics_MatchDashboardAlertsAndDocs
// compares those tables with what a running fleet serves.
func readMetrics(t *testing.T, tr tree) surface {
	t.Helper()

	// In earlier commits, that test misses the monitor's metrics of jobs. So a name counts only if the source has it too.
	inSource := make(map[string]bool)
	for file, literals := range productStrings(t, tr) {
		for _, literal := range literals {
			inSource[literal] = true
			if strings.Contains(file, "/monitor/") {
				inSource["tenure_monitor_"+literal] = true
			}
		}
	}

	s := make(surface)
	for _, cells := range rowsIn(tr.read(t, "docs/reference.md")) {
		for _, name := range namesIn(cells[0]) {
			if !strings.HasPrefix(name, "tenure_") || !inSource[name] {
				continue
			}

			own := key{kind: metric, name: name}
			s[own] = item{}

			for _, l := range slices.Concat(namesIn(cells[2]), commonLabels(name)) {
				s[key{kind: label, owner: name, name: l}] = item{follows: []key{own}}
			}
		}
	}

	s.requireAtLeast(t, 50, metric, tr)
	s.requireAtLeast(t, 8, label, tr)

	return s
}

// commonLabels returns the labels that the tables omit.
func commonLabels(name string) []string {
	if strings.HasPrefix(name, "tenure_monitor_etcd_") {
		return nil
	}

	return []string{"group"}
}

// readAlerts returns the chart's alerts. Users route and silence them by name and severity.
func readAlerts(t *testing.T, tr tree) surface {
	t.Helper()

	var file struct {
		Groups []struct {
			Rules []struct {
				Alert  string
				Labels map[string]string
			}
		}
	}
	require.NoError(t, yaml.Unmarshal([]byte(tr.read(t, "deploy/chart/files/alerts.yaml")), &file))

	s := make(surface)
	for _, group := range file.Groups {
		for _, rule := range group.Rules {
			if rule.Alert != "" {
				s[key{kind: alert, name: rule.Alert}] = item{traits: rule.Labels}
			}
		}
	}

	s.requireAtLeast(t, 20, alert, tr)
	return s
}
