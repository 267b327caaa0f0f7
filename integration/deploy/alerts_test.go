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

const alertsTest = "../../deploy/chart/files/alerts_test.yaml"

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

// readRuleTest reads a file that has one test of one expression.
func readRuleTest(t *testing.T, path string) ruleTest {
	t.Helper()
	text, err := os.ReadFile(path)
	require.NoError(t, err)

	var file struct{ Tests []ruleTest }
	require.NoError(t, yaml.Unmarshal(text, &file))
	require.Len(t, file.Tests, 1)
	require.Len(t, file.Tests[0].Expressions, 1)

	return file.Tests[0]
}

// series returns the test's series for evaluate, after passing each through change.
func (r ruleTest) series(change func(series, values string) string) string {
	var all strings.Builder
	for _, s := range r.InputSeries {
		fmt.Fprintf(&all, "  %s\n", change(s.Series, s.Values))
	}

	return all.String()
}

func unchanged(series, values string) string { return series + " " + values }

// runRuleTest runs the test in a file. It returns the result, and the names of all rules.
func runRuleTest(t *testing.T, path string) (found map[string]float64, alerts []string) {
	t.Helper()
	test := readRuleTest(t, path)

	expression := test.Expressions[0]
	want := make(map[string]float64)
	for _, sample := range expression.ExpSamples {
		parsed, err := parser.NewParser(parser.Options{}).ParseMetric(sample.Labels)
		require.NoError(t, err)
		want[parsed.String()] = sample.Value
	}

	at, err := time.ParseDuration(expression.EvalTime)
	require.NoError(t, err)

	found, alerts = evaluate(t, test.series(unchanged), expression.Expr, at)
	require.Equal(t, want, found, expression.Expr)

	return found, alerts
}

// Each alert fires for its series in alerts_test.yaml, and for no others.
func TestAlerts_FireOnlyForExpectedSeries(t *testing.T) {
	firing, alerts := runRuleTest(t, alertsTest)
	for _, alert := range alerts {
		require.Contains(t, fmt.Sprint(firing), strconv.Quote(alert), "the rule has no series that fire it")
	}
}

// One Prometheus watches two environments whose series differ only in one label.
func TestAlerts_IgnoreOtherEnvironments(t *testing.T) {
	const firing = `count by (alertname, group) (ALERTS{alertstate="firing",%s})`
	test := readRuleTest(t, alertsTest)
	want, _ := evaluate(t, test.series(unchanged), fmt.Sprintf(firing, ""), 45*time.Minute)

	for _, label := range []string{"cluster", "env"} {
		in := func(environment, series string) string {
			return strings.Replace(series, "{", fmt.Sprintf("{%s=%q,", label, environment), 1)
		}

		// Staging has leases and a monitor, which reports stuck partitions and no limit for all groups.
		all := test.series(func(series, values string) string { return in("production", series) + " " + values })
		all += test.series(func(series, _ string) string { return in("staging", series) + strings.Repeat(" +Inf", 60) })
		for _, name := range []string{"tenure_monitor_group_stuck_after_seconds", "tenure_monitor_group_partitions_stuck"} {
			all += "  " + in("staging", name+`{group="unwatched"}`) + strings.Repeat(" +Inf", 60) + "\n"
		}

		found, _ := evaluate(t, all, fmt.Sprintf(firing, label+`="production"`), 45*time.Minute)
		require.Equal(t, want, found, label)
	}
}

func TestAlerts_OneFailedScrapeResolvesNoPage(t *testing.T) {
	const failedAt, pages = 45, `ALERTS{alertstate="firing",severity="critical"}`
	test := readRuleTest(t, alertsTest)

	withGap := test.series(func(series, values string) string {
		_, samples, err := parser.NewParser(parser.Options{}).ParseSeriesDesc(series + " " + values)
		require.NoError(t, err)

		words := []string{series}
		for _, sample := range samples[:min(len(samples), failedAt)] {
			words = append(words, sample.String())
		}

		return strings.Join(append(words, "stale"), " ")
	})

	want, _ := evaluate(t, test.series(unchanged), pages, failedAt*time.Minute)
	found, _ := evaluate(t, withGap, pages, failedAt*time.Minute)
	require.Equal(t, want, found)
}

// What docs/testing.md says holds for the metrics of real members and a real monitor. Only the command's own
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

func TestAlerts_AtMostEightAreCritical(t *testing.T) {
	text, err := os.ReadFile("../../deploy/chart/files/alerts.yaml")
	require.NoError(t, err)
	require.LessOrEqual(t, strings.Count(string(text), "severity: critical"), 8)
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
