package testkit

import (
	"math"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil/promlint"
	"github.com/stretchr/testify/require"
)

// ReadMetrics returns a collector's values, rounded to integers and keyed by name and labels, such as
// a_total{reason="b"}. The value of a histogram is its sample count. ReadMetrics fails the test if promlint finds a
// problem.
func ReadMetrics(tb testing.TB, collector prometheus.Collector) map[string]int {
	tb.Helper()
	registry := prometheus.NewPedanticRegistry()
	require.NoError(tb, registry.Register(collector))
	families, err := registry.Gather()
	require.NoError(tb, err)
	problems, err := promlint.NewWithMetricFamilies(families).Lint()
	require.NoError(tb, err)
	require.Empty(tb, problems)
	values := make(map[string]int)
	for _, family := range families {
		for _, metric := range family.GetMetric() {
			labels := make([]string, len(metric.GetLabel()))
			for i, pair := range metric.GetLabel() {
				labels[i] = pair.GetName() + `="` + pair.GetValue() + `"`
			}
			name := family.GetName()
			if len(labels) > 0 {
				name += "{" + strings.Join(labels, ",") + "}"
			}
			// Only one of the three is set.
			value := metric.GetCounter().GetValue() + metric.GetGauge().GetValue() +
				float64(metric.GetHistogram().GetSampleCount())
			values[name] = int(math.Round(value))
		}
	}
	return values
}
