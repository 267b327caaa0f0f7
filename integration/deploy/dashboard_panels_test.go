package deploy

import (
	"encoding/json"
	"fmt"
	"math"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/promql/promqltest"
	"github.com/prometheus/prometheus/rules"
	"github.com/stretchr/testify/require"
)

// This file stands in for Grafana. It reads the dashboard, and runs its queries with Prometheus's engine.

// panel is a panel or a row of the dashboard.
type panel struct {
	Title, Type string
	Collapsed   bool
	Panels      []panel
	Targets     []struct {
		Expr, LegendFormat string
		Instant            bool
	}
	FieldConfig struct {
		Defaults struct {
			Unit, NoValue string
			Thresholds    struct {
				Steps []struct {
					Color string
					Value *float64
				}
			}
		}
	}
}

// dashboard has the panels of the first screen, and those of the collapsed row.
type dashboard struct{ first, collapsed []panel }

func readDashboard(t *testing.T) dashboard {
	t.Helper()
	text, err := os.ReadFile("../../deploy/chart/files/dashboard.json")
	require.NoError(t, err)

	var file panel
	require.NoError(t, json.Unmarshal(text, &file))

	last := len(file.Panels) - 1
	require.True(t, file.Panels[last].Collapsed, "the dashboard ends with a collapsed row")

	return dashboard{first: file.Panels[:last], collapsed: file.Panels[last].Panels}
}

func (d dashboard) all() []panel { return slices.Concat(d.first, d.collapsed) }

// colorOf returns the color of a large number. Grafana gives a panel without data the color of -Inf.
func (p panel) colorOf(value float64) (color string) {
	for _, step := range p.FieldConfig.Defaults.Thresholds.Steps {
		if step.Value == nil || *step.Value <= value {
			color = step.Color
		}
	}

	return color
}

// screen is what panels show for a selection of groups.
type screen struct {
	// values has the series of each panel, by title and legend. A legend omits the group if only that is selected.
	values map[string]map[string]float64

	// alarms has the large numbers that are not green, by title. It is -Inf for a panel without data.
	alarms map[string]float64
}

var noData = math.Inf(-1)

// prometheusWith is a Prometheus that has scraped for five minutes.
type prometheusWith struct{ suite *promqltest.LazyLoader }

const scrapedFor = 5 * time.Minute

// load returns a Prometheus with series that have a sample for each minute. The caller must close it.
func load(t require.TestingT, series string) prometheusWith {
	suite, err := promqltest.NewLazyLoader("load 1m\n"+series, promqltest.LazyLoaderOpts{
		EnableAtModifier: true, Parser: parser.NewParser(parser.Options{}),
	})
	require.NoError(t, err)
	suite.WithSamplesTill(time.Unix(0, 0).Add(scrapedFor), func(err error) { require.NoError(t, err) })

	return prometheusWith{suite: suite}
}

func (p prometheusWith) close() { _ = p.suite.Close() }

var legendLabel = regexp.MustCompile(`{{\w+}}`)

// show evaluates panels for the groups that match a regular expression.
func (p prometheusWith) show(t require.TestingT, panels []panel, groups string) screen {
	query := rules.EngineQueryFunc(p.suite.QueryEngine(), p.suite.Storage())
	variables := strings.NewReplacer("$__rate_interval", "4m", "$__range", "5m", "$group", groups)
	shown := screen{values: make(map[string]map[string]float64), alarms: make(map[string]float64)}

	for _, panel := range panels {
		values := make(map[string]float64)
		number := noData

		for _, target := range panel.Targets {
			samples, err := query(p.suite.Context(), variables.Replace(target.Expr), time.Unix(0, 0).Add(scrapedFor))
			require.NoError(t, err, panel.Title)

			for _, sample := range samples {
				legend := legendLabel.ReplaceAllStringFunc(target.LegendFormat, func(label string) string {
					return sample.Metric.Get(strings.Trim(label, "{}"))
				})
				legend = strings.Trim(strings.TrimPrefix(legend, groups), ": ")
				require.NotContains(t, values, legend, "%s has two series with one legend", panel.Title)

				values[legend] = sample.F
				number = sample.F
			}
		}

		shown.values[panel.Title] = values
		if panel.Type == "stat" && panel.colorOf(number) != "green" {
			shown.alarms[panel.Title] = number
		}
	}

	return shown
}

// steadySeries repeats Tenure's metrics of one scrape for five minutes.
func steadySeries(t require.TestingT, job, instance string, families map[string]*dto.MetricFamily) string {
	var series strings.Builder

	for name, family := range families {
		if !strings.HasPrefix(name, "tenure_") {
			continue
		}

		samples, err := expfmt.ExtractSamples(&expfmt.DecodeOptions{}, family)
		require.NoError(t, err)

		for _, sample := range samples {
			sample.Metric["job"] = model.LabelValue(job)
			sample.Metric["instance"] = model.LabelValue(instance)
			fmt.Fprintf(&series, "  %v%s\n", sample.Metric, strings.Repeat(" "+sample.Value.String(), 6))
		}
	}

	return series.String()
}
