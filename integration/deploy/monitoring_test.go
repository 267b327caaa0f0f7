package deploy

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer/job"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// metricLabels holds the labels of each metric that a process exports.
type metricLabels map[string][]string

// serve runs members and monitors, and returns their metrics, and those of a job.
func serve(t *testing.T) metricLabels {
	t.Helper()
	folder, program := t.TempDir(), build(t)
	etcd := etcdtest.Start(t)
	endpoints := strings.Join(etcd.Endpoints(), ",")
	require.NoError(t, os.WriteFile(filepath.Join(folder, "a"), []byte("one\n"), 0o600))
	found := labelsOf(scrape(t, "tenure_partition_lag_events", program, "consume", "--source", "files:"+folder, "--group",
		"orders/billing", "--endpoints", endpoints))

	hub := hubsim.Start(t, hubsim.Options{Partitions: 1, Events: 1})
	secrets := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(secrets, "orders"), []byte(hub.ConnectionString()), 0o600))
	client := etcd.Client(t)
	lease, err := client.Grant(t.Context(), 600)
	require.NoError(t, err)
	for key, value := range map[string]string{
		"checkpoint/0": `{"sequence_number":0,"last_modified_time":"2026-01-01T00:00:00Z","arrivals":1000}`,
		"member/a":     `{"owner_id":"a"}`,
	} {
		_, err := client.Put(t.Context(), "/tenure/v1/localhost/orders/billing/"+key, value, clientv3.WithLease(lease.ID))
		require.NoError(t, err)
	}
	maps.Copy(found, labelsOf(scrape(t, "tenure_monitor_group_hub_up", program, "monitor",
		"--endpoints", endpoints, "--connection-string-dir", secrets)))
	maps.Copy(found, labelsOf(scrape(t, "tenure_monitor_etcd_compacts", program, "monitor", "--endpoints", endpoints)))

	// A group has a rate once its checkpoints advance.
	var writing sync.WaitGroup
	t.Cleanup(writing.Wait)
	writing.Go(func() {
		tick := time.Tick(100 * time.Millisecond)
		for n := 0; t.Context().Err() == nil; n++ {
			_, _ = client.Put(t.Context(), "/tenure/v1/local/orders/audit/checkpoint/0",
				fmt.Sprintf(`{"sequence_number":%d}`, n))
			<-tick
		}
	})
	maps.Copy(found, labelsOf(scrape(t, "tenure_monitor_group_events_per_second", program, "monitor",
		"--endpoints", endpoints)))

	t.Setenv("EVENTHUB_CONNECTION_STRING", hub.ConnectionString()) // Package consumer adds its own metrics.
	maps.Copy(found, labelsOf(scrape(t, "tenure_partition_lag_seconds", program, "consume", "--group", "orders/$Default",
		"--endpoints", endpoints)))
	maps.Copy(found, labelsOf(scrape(t, "tenure_monitor_partition_lag_seconds", program, "monitor",
		"--endpoints", endpoints)))

	j, err := job.New(client, tenure.NewGroup("invoices", "may"), balancer.Fixed("eu"),
		job.Whole(func(context.Context, job.Part) error { return nil }), nil)
	require.NoError(t, err)

	require.NoError(t, j.Run(t.Context()))
	maps.Copy(found, labelsOf(scrape(t, "tenure_monitor_group_parts_done", program, "monitor", "--endpoints", endpoints)))

	registry := prometheus.NewRegistry()
	registry.MustRegister(j.Metrics())
	families, err := registry.Gather()
	require.NoError(t, err)

	for _, family := range families {
		maps.Copy(found, labelsOf(map[string]*dto.MetricFamily{family.GetName(): family}))
	}

	return found
}

// scrape runs a command, waits until it exports the metric last, and returns all metrics.
func scrape(t *testing.T, last, program string, args ...string) map[string]*dto.MetricFamily {
	t.Helper()
	command := testkit.Command(program, append(args, "--metrics-addr", "127.0.0.1:0", "--log-format", "json")...)
	log, err := command.StderrPipe()
	require.NoError(t, err)
	require.NoError(t, command.Start())
	t.Cleanup(func() {
		_ = command.Process.Signal(os.Interrupt)
		require.NoError(t, command.Wait())
	})
	var address string
	lines := bufio.NewScanner(log)
	for address == "" && lines.Scan() {
		var line struct{ Address string }
		require.NoError(t, json.Unmarshal(lines.Bytes(), &line))
		address = line.Address
	}
	require.NotEmpty(t, address, "the log has no address")
	go func() { _, _ = io.Copy(io.Discard, log) }()

	var families map[string]*dto.MetricFamily
	require.Eventually(t, func() bool {
		families = metricsAt(t, address)
		return families[last] != nil
	}, time.Minute, 100*time.Millisecond)
	return families
}

func metricsAt(t require.TestingT, address string) map[string]*dto.MetricFamily {
	response, err := http.Get("http://" + address + "/metrics")
	require.NoError(t, err)
	defer response.Body.Close() //nolint:errcheck // Nothing was written.

	text := expfmt.NewTextParser(model.UTF8Validation)
	families, err := text.TextToMetricFamilies(response.Body)
	require.NoError(t, err)

	return families
}

func labelsOf(families map[string]*dto.MetricFamily) metricLabels {
	found := make(metricLabels)
	for name, family := range families {
		if !strings.HasPrefix(name, "tenure_") {
			continue
		}
		var names []string
		for _, pair := range family.GetMetric()[0].GetLabel() {
			names = append(names, pair.GetName())
		}
		if family.GetType() == dto.MetricType_HISTOGRAM {
			found[name+"_bucket"] = append(slices.Clone(names), "le")
			found[name+"_sum"], found[name+"_count"] = names, names
		}
		found[name] = names
	}
	return found
}

// requireExisting checks that the metrics and labels in an expression exist.
func (s metricLabels) requireExisting(t *testing.T, where, expression string) {
	t.Helper()
	expression = strings.NewReplacer("$__rate_interval", "5m", "$__range", "1h", "$group", ".*").Replace(expression)
	parsed, err := parser.NewParser(parser.Options{}).ParseExpr(expression)
	require.NoError(t, err, where)
	parser.Inspect(parsed, func(node parser.Node, _ []parser.Node) error {
		switch n := node.(type) {
		case *parser.VectorSelector:
			if n.Name != "process_start_time_seconds" { // TestDashboard_ShowsStateOfRealFleets checks this one.
				require.Contains(t, s, n.Name, where)
			}
			for _, matcher := range n.LabelMatchers {
				if matcher.Name != model.MetricNameLabel {
					require.Contains(t, s[n.Name], matcher.Name, where)
				}
			}
		case *parser.AggregateExpr:
			metric := metricOf(n.Expr)
			for _, by := range n.Grouping {
				// Prometheus adds these labels.
				if !slices.Contains([]string{"cluster", "env", "instance", "job", "namespace", "pod"}, by) {
					require.Contains(t, s[metric], by, "%s: by %s", where, by)
				}
			}
		}
		return nil
	})
}

// metricOf returns the last metric in an expression, apart from the one by which the dashboard omits stale series.
func metricOf(expression parser.Expr) (name string) {
	parser.Inspect(expression, func(node parser.Node, _ []parser.Node) error {
		selector, ok := node.(*parser.VectorSelector)
		if ok && (name == "" || selector.Name != "tenure_monitor_etcd_up") {
			name = selector.Name
		}
		return nil
	})
	return name
}

// documented matches a row of the table of metrics in docs/reference.md.
var documented = regexp.MustCompile("(?m)^\\| `(tenure_[a-z_]+)` \\| ([^|]*) \\|([^|]*)\\|")

// The dashboard, the alerts and the documentation use exactly the metrics that exist.
func TestMetrics_MatchDashboardAlertsAndDocs(t *testing.T) {
	s := serve(t)

	for _, panel := range readDashboard(t).all() {
		require.NotEmpty(t, panel.Targets, panel.Title)
		for _, target := range panel.Targets {
			s.requireExisting(t, "panel "+panel.Title, target.Expr)
			require.NotEmpty(t, target.LegendFormat, panel.Title)
		}
	}

	text, err := os.ReadFile("../../deploy/chart/files/alerts.yaml")
	require.NoError(t, err)
	groups, errs := rulefmt.Parse(text, false, model.UTF8Validation, parser.NewParser(parser.Options{}),
		slog.New(slog.DiscardHandler))
	require.Empty(t, errs)
	var rules []rulefmt.Rule
	for _, group := range groups.Groups {
		require.NotEmpty(t, group.Rules)
		for _, rule := range group.Rules {
			s.requireExisting(t, "alert "+rule.Alert, rule.Expr)
			rules = append(rules, rule)
		}
	}

	const runbooks = "https://github.com/tenure-go/tenure/blob/main/docs/runbooks/"
	for _, rule := range rules {
		page, found := strings.CutPrefix(rule.Annotations["runbook_url"], runbooks)
		require.True(t, found, rule.Alert)

		runbook, err := os.ReadFile("../../docs/runbooks/" + page)
		require.NoError(t, err)
		require.Contains(t, string(runbook), "`"+rule.Alert+"`")
	}

	text, err = os.ReadFile("../../docs/reference.md")
	require.NoError(t, err)
	var inDocs []string
	for _, line := range documented.FindAllStringSubmatch(string(text), -1) {
		inDocs = append(inDocs, line[1])
		var labels []string
		for label := range strings.FieldsFuncSeq(line[3], func(r rune) bool { return r == ',' || r == ' ' || r == '`' }) {
			labels = append(labels, label)
		}
		if !strings.HasPrefix(line[1], "tenure_monitor_etcd_") { // the only metrics without a group
			labels = append(labels, "group")
		}
		require.ElementsMatch(t, labels, s[line[1]], line[1])
	}
	var names []string
	for name := range s {
		sum, count := strings.TrimSuffix(name, "_sum"), strings.TrimSuffix(name, "_count")
		if slices.Contains(s[name], "le") {
			name = strings.TrimSuffix(name, "_bucket")
		} else if s[sum+"_bucket"] != nil || s[count+"_bucket"] != nil {
			continue
		}
		if !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	slices.Sort(inDocs)
	require.Equal(t, names, inDocs, "docs/reference.md lists all metrics")
}
