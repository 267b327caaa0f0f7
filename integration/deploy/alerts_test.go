package deploy

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/promql/promqltest"
	"github.com/prometheus/prometheus/rules"
	"github.com/stretchr/testify/require"
	"sigs.k8s.io/yaml"

	"github.com/tenure-go/tenure/integration/testkit"
)

// ruleTest is a test in promtool's format. Building promtool takes minutes, so its packages run it.
type ruleTest struct {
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

// runRuleTest runs a file that has one test of one expression. It returns the result, and the names of all rules.
func runRuleTest(t *testing.T, path string) (found map[string]float64, alerts []string) {
	t.Helper()
	text, err := os.ReadFile(path)
	require.NoError(t, err)

	var file struct{ Tests []ruleTest }
	require.NoError(t, yaml.Unmarshal(text, &file))
	require.Len(t, file.Tests, 1)
	require.Len(t, file.Tests[0].Expressions, 1)

	var series strings.Builder
	for _, s := range file.Tests[0].InputSeries {
		fmt.Fprintf(&series, "  %s %s\n", s.Series, s.Values)
	}

	expression := file.Tests[0].Expressions[0]
	want := make(map[string]float64)
	for _, sample := range expression.ExpSamples {
		parsed, err := parser.NewParser(parser.Options{}).ParseMetric(sample.Labels)
		require.NoError(t, err)
		want[parsed.String()] = sample.Value
	}

	at, err := time.ParseDuration(expression.EvalTime)
	require.NoError(t, err)

	found, alerts = evaluate(t, series.String(), expression.Expr, at)
	require.Equal(t, want, found, expression.Expr)

	return found, alerts
}

// Each alert fires for its series in alerts_test.yaml, and for no others.
func TestAlerts_FireOnlyForExpectedSeries(t *testing.T) {
	firing, alerts := runRuleTest(t, "../../deploy/chart/files/alerts_test.yaml")
	for _, alert := range alerts {
		require.Contains(t, fmt.Sprint(firing), strconv.Quote(alert), "the rule has no series that fire it")
	}
}

// The table in docs/operations.md holds for the metrics of real members and a real monitor. Only the command's own
// tests can run those in virtual time, so they play the situations.
func TestAlerts_PageOnlyForStoppedFleets(t *testing.T) {
	dir := t.TempDir()
	play := testkit.Command("go", "test", "-C", "../..", "-count=1", "-run", "^TestSituations_",
		"./cmd/tenure/internal/monitor")
	play.Env = append(os.Environ(), "TENURE_RULE_TESTS="+dir)
	out, err := play.CombinedOutput()
	require.NoError(t, err, "%s", out)

	files, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.NotEmpty(t, files)

	for _, file := range files {
		t.Run(file.Name(), func(t *testing.T) {
			t.Parallel()
			runRuleTest(t, filepath.Join(dir, file.Name()))
		})
	}
}

func TestAlerts_AtMostSixAreCritical(t *testing.T) {
	text, err := os.ReadFile("../../deploy/chart/files/alerts.yaml")
	require.NoError(t, err)
	require.LessOrEqual(t, strings.Count(string(text), "severity: critical"), 6)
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
