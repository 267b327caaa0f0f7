package deploy

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"testing"
	"time"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/promql/promqltest"
	"github.com/prometheus/prometheus/rules"
	"github.com/stretchr/testify/require"
	"sigs.k8s.io/yaml"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// Each alert fires for its series in alerts_test.yaml, and for no others. That file is in promtool's format. Building
// promtool takes minutes, so the test uses its packages.
func TestAlerts_FireOnlyForExpectedSeries(t *testing.T) {
	text, err := os.ReadFile("../../deploy/chart/files/alerts_test.yaml")
	require.NoError(t, err)
	var file struct {
		Tests []struct {
			InputSeries []struct{ Series, Values string } `json:"input_series"`
			Expressions []struct {
				Expr       string
				EvalTime   string `json:"eval_time"`
				ExpSamples []struct {
					Labels string
					Value  float64
				} `json:"exp_samples"`
			} `json:"promql_expr_test"`
		}
	}
	require.NoError(t, yaml.Unmarshal(text, &file))
	require.Len(t, file.Tests, 1)
	test := file.Tests[0]
	var series strings.Builder
	for _, s := range test.InputSeries {
		fmt.Fprintf(&series, "  %s %s\n", s.Series, s.Values)
	}
	at, err := time.ParseDuration(test.Expressions[0].EvalTime)
	require.NoError(t, err)
	got, alerts := evaluate(t, series.String(), test.Expressions[0].Expr, at)
	want := make(map[string]float64)
	for _, sample := range test.Expressions[0].ExpSamples {
		parsed, err := parser.NewParser(parser.Options{}).ParseMetric(sample.Labels)
		require.NoError(t, err)
		want[parsed.String()] = sample.Value
	}
	for _, alert := range alerts {
		require.Contains(t, want, labels.FromStrings("alertname", alert, "group", "sick").String(),
			"the rule has no series that fire it")
	}
	require.Equal(t, want, got)
}

// Prometheus cannot quote a label for a shell, so no text has both a command and a label.
func TestAlerts_PutNoLabelsIntoCommands(t *testing.T) {
	text, err := os.ReadFile("../../deploy/chart/files/alerts.yaml")
	require.NoError(t, err)

	var file struct {
		Groups []struct {
			Rules []struct{ Annotations map[string]string }
		}
	}
	require.NoError(t, yaml.Unmarshal(text, &file))
	require.NotEmpty(t, file.Groups)

	for _, group := range file.Groups {
		for _, rule := range group.Rules {
			for _, annotation := range rule.Annotations {
				require.NotRegexp(t, `(?is)\b(tenure|etcdctl|kubectl) .*labels`, annotation)
			}
		}
	}
}

// A job that is done raises no alert, although its group has no members any more.
func TestAlerts_IgnoreFinishedJob(t *testing.T) {
	program, endpoints := build(t), strings.Join(etcdtest.Start(t).Endpoints(), ",")
	out, err := testkit.Command(program, "run", "--endpoints", endpoints, "--on-exit", "finish", "--group",
		"invoices/2026-05", "--partition-ids", "eu,us", "--", "true").CombinedOutput()
	require.NoError(t, err, "%s", out)
	var series strings.Builder
	for name, family := range scrape(t, "tenure_monitor_group_parts_done", program, "monitor", "--endpoints", endpoints) {
		for _, metric := range family.GetMetric() {
			if family.GetType() != dto.MetricType_GAUGE || !strings.HasPrefix(name, "tenure_") {
				continue
			}
			var names []string
			for _, label := range metric.GetLabel() {
				names = append(names, fmt.Sprintf("%s=%q", label.GetName(), label.GetValue()))
			}
			values := strings.Repeat(fmt.Sprintf(" %g", metric.GetGauge().GetValue()), 61) // "+Infx60" does not parse.
			fmt.Fprintf(&series, "  %s{%s}%s\n", name, strings.Join(names, ","), values)
		}
	}
	require.Contains(t, series.String(), "tenure_monitor_group_members{")
	firing, _ := evaluate(t, series.String(), `ALERTS{alertstate="firing"}`, time.Hour)
	require.Empty(t, firing)
}

// evaluate evaluates the alert rules once a minute for series with one sample a minute. It returns the result of an
// expression at a time, and the names of the rules.
func evaluate(t *testing.T, series, expression string, at time.Duration) (found map[string]float64, alerts []string) {
	t.Helper()
	expressions := parser.NewParser(parser.Options{})
	suite, err := promqltest.NewLazyLoader("load 1m\n"+series, promqltest.LazyLoaderOpts{
		EnableAtModifier: true, EnableNegativeOffset: true, Parser: expressions,
	})
	require.NoError(t, err)
	defer suite.Close() //nolint:errcheck // Everything is in memory.
	query := rules.EngineQueryFunc(suite.QueryEngine(), suite.Storage())
	manager := rules.NewManager(&rules.ManagerOptions{
		QueryFunc: query, AppendableV2: suite.Storage(), Context: context.Background(), Parser: expressions,
		NotifyFunc: func(context.Context, string, ...*rules.Alert) {}, Logger: slog.New(slog.DiscardHandler),
	})
	groups, errs := manager.LoadGroups(time.Minute, labels.EmptyLabels(), "", nil, false,
		"../../deploy/chart/files/alerts.yaml")
	require.Empty(t, errs)
	for _, group := range groups {
		for _, rule := range group.Rules() {
			rule.(*rules.AlertingRule).SetRestored(true) // so that it writes the series ALERTS
			alerts = append(alerts, rule.Name())
		}
	}
	end := time.Unix(0, 0).UTC().Add(at)
	for now := time.Unix(0, 0).UTC(); !now.After(end); now = now.Add(time.Minute) {
		suite.WithSamplesTill(now, func(err error) {
			require.NoError(t, err)
			for _, group := range groups {
				group.Eval(suite.Context(), now)
				for _, rule := range group.Rules() {
					require.NoError(t, rule.LastError(), rule.Name())
				}
			}
		})
	}
	samples, err := query(suite.Context(), expression, end)
	require.NoError(t, err)
	found = make(map[string]float64)
	for _, sample := range samples {
		found[sample.Metric.String()] = sample.F
	}
	return found, alerts
}
