package compare_test

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"text/template"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// docs/benchmarks.md is rendered from a template, which has the text, and from the results next to the page.
const (
	pageTemplate = "benchmarks.md.tmpl"
	publishedIn  = "../../docs"
	pageFile     = "benchmarks.md"
	resultsFile  = "benchmarks.json"
)

// results holds the latest run of each case, by the name of the case.
type results map[string]caseRun

type caseRun struct {
	Measured string  `json:"measured"` // when, where and at which commit
	Figures  figures `json:"figures"`
}

func readResults(t *testing.T) results {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(publishedIn, resultsFile))
	require.NoError(t, err)

	var all results
	require.NoError(t, json.Unmarshal(text, &all))
	return all
}

// write writes the results and their page to a directory.
func (r results) write(t *testing.T, directory string) {
	t.Helper()
	text, err := json.MarshalIndent(r, "", "\t")
	require.NoError(t, err)
	require.NoError(t, os.MkdirAll(directory, 0o755))
	require.NoError(t, os.WriteFile(filepath.Join(directory, resultsFile), append(text, '\n'), 0o644))

	page, err := r.render()
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(directory, pageFile), []byte(page), 0o644))
}

// render returns the page. It fails unless the page shows every figure, so that a bad result cannot go unpublished.
func (r results) render() (string, error) {
	shown := make(map[[2]string]bool)
	cells := func(caseName, name, unit string) (string, error) {
		if !slices.ContainsFunc(cases, func(c benchmarkCase) bool { return c.name == caseName }) {
			return "", fmt.Errorf("there is no case %q", caseName)
		}
		run, measured := r[caseName]
		if !measured {
			return "not measured yet | – | –", nil
		}
		f, found := run.Figures[name]
		if !found {
			return "", fmt.Errorf("case %q has no figure %q: run the case again", caseName, name)
		}

		shown[[2]string{caseName, name}] = true
		return f.cells(unit), nil
	}

	// across returns the cells of a count with several baselines: Tenure's, and then one for each baseline.
	across := func(caseName, name string, baselines ...string) (string, error) {
		row := make([]string, 1+len(baselines))
		for i, baseline := range baselines {
			all, err := cells(caseName, name+", "+baseline, "")
			if err != nil {
				return "", err
			}

			split := strings.Split(all, " | ")
			row[0] = split[0]
			row[1+i] = split[1]
		}
		return strings.Join(row, " | "), nil
	}

	// cell returns only Tenure's cell.
	cell := func(caseName, name, unit string) (string, error) {
		all, err := cells(caseName, name, unit)
		ours, _, _ := strings.Cut(all, " | ")
		return ours, err
	}

	// named returns the cells, followed by the name of the baseline.
	named := func(caseName, name, unit string) (string, error) {
		all, err := cells(caseName, name, unit)
		return all + " | " + cmp.Or(r[caseName].Figures[name].BaselineName, "–"), err
	}

	functions := template.FuncMap{"cell": cell, "cells": cells, "named": named, "across": across}
	layout, err := template.New(pageTemplate).Funcs(functions).ParseFiles(pageTemplate)
	if err != nil {
		return "", err
	}
	var page strings.Builder
	if err := layout.Execute(&page, r.casesByRun()); err != nil {
		return "", err
	}

	for caseName, run := range r {
		for name := range run.Figures {
			if !shown[[2]string{caseName, name}] {
				return "", fmt.Errorf("figure %q of case %q is not in %s", name, caseName, pageTemplate)
			}
		}
	}
	return page.String(), nil
}

// casesByRun returns the names of the cases that were measured together, by the description of their run.
func (r results) casesByRun() map[string][]string {
	byRun := make(map[string][]string)
	for _, name := range slices.Sorted(maps.Keys(r)) {
		measured := r[name].Measured
		byRun[measured] = append(byRun[measured], name)
	}
	return byRun
}

// cells returns the table cells for Tenure, the baseline and the ratio. A figure without a unit is a count.
func (f figure) cells(unit string) string {
	format := func(x float64) string {
		if unit == "" {
			return fmt.Sprintf("%.0f", x)
		}
		return withCommas(formatNumber(x)) + unit
	}

	baseline := "–"
	if f.Baseline != nil {
		baseline = format(*f.Baseline)
	}

	ratio := "–"
	if f.Ratio > 0 {
		ratio = formatNumber(f.Ratio)
	}
	if f.Range[1] > 0 {
		ratio += fmt.Sprintf(" (%s to %s)", formatNumber(f.Range[0]), formatNumber(f.Range[1]))
	}
	return format(f.Tenure) + " | " + baseline + " | " + ratio
}

// formatNumber formats a number with fewer decimals the larger it is.
func formatNumber(x float64) string {
	switch {
	case x >= 100:
		return fmt.Sprintf("%.0f", x)
	case x >= 10:
		return fmt.Sprintf("%.1f", x)
	case x >= 0.05:
		return fmt.Sprintf("%.2f", x)
	}
	return fmt.Sprintf("%.2g", x)
}

// rounded returns x as the page shows it.
func rounded(x float64) float64 {
	x, _ = strconv.ParseFloat(formatNumber(x), 64) // It was a number.
	return x
}

// withCommas separates the thousands of an integer.
func withCommas(number string) string {
	if len(number) <= 3 || strings.ContainsAny(number, ".e") {
		return number
	}
	last := len(number) - 3
	return withCommas(number[:last]) + "," + number[last:]
}

func TestPage_MatchesResults(t *testing.T) {
	published, err := os.ReadFile(filepath.Join(publishedIn, pageFile))
	require.NoError(t, err)

	page, err := readResults(t).render()
	require.NoError(t, err)
	assert.Equal(t, page, string(published), "edit %s, and run: make bench ONLY=none", pageTemplate)
}

func TestPage_OmitsNoFigure(t *testing.T) {
	all := readResults(t)
	all["workers"].Figures["unwelcome"] = alone(1)

	_, err := all.render()
	require.ErrorContains(t, err, "unwelcome")
}
