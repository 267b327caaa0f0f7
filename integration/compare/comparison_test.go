package compare_test

import (
	"slices"
	"testing"
	"time"
)

// measures are the results of one measurement, by name. They are in the units that the page shows.
type measures map[string]float64

// Names of measures that several cases use.
const (
	duration = "time"
	rate     = "rate" // per second
	latency  = "median latency"
	cpuTime  = "CPU time"
	heapSize = "heap"
)

// candidate measures Tenure or a baseline once.
type candidate func(t *testing.T) measures

// series holds a candidate's results by measure, with one value for each round.
type series map[string][]float64

func (s series) add(m measures) {
	for name, value := range m {
		s[name] = append(s[name], value)
	}
}

// interleave measures every candidate once in each round, so that background load affects all of them alike. The order
// changes in every round, because one measurement can affect the next.
func interleave(t *testing.T, rounds int, candidates ...candidate) []series {
	t.Helper()
	all := make([]series, len(candidates))
	for i := range all {
		all[i] = make(series)
	}

	for round := range rounds {
		for turn := range candidates {
			i := (round + turn) % len(candidates)
			all[i].add(candidates[i](t))
		}
	}
	return all
}

// interleaveWarm is like interleave, but starts with an extra round whose results are discarded.
func interleaveWarm(t *testing.T, rounds int, candidates ...candidate) []series {
	t.Helper()
	interleave(t, 1, candidates...)
	return interleave(t, rounds, candidates...)
}

// figure is a row of the page. Its values are medians.
type figure struct {
	Tenure   float64  `json:"tenure"`
	Baseline *float64 `json:"baseline,omitempty"`

	// BaselineName is set if the case chooses the best of several baselines.
	BaselineName string `json:"baseline_name,omitempty"`

	// Ratio is above 1 if Tenure is better, and 0 if there is none. Range holds the lowest and the highest ratio, if
	// there were several.
	Ratio float64    `json:"ratio,omitzero"`
	Range [2]float64 `json:"range,omitzero"`
}

// figures are the results of a case, by name.
type figures map[string]figure

// alone returns a figure without a baseline.
func alone(ours ...float64) figure { return figure{Tenure: rounded(median(ours))} }

// counts returns a figure without a ratio, for values that may be 0.
func counts(ours, baseline float64) figure { return figure{Tenure: ours, Baseline: &baseline} }

func moreIsBetter(ours, baseline []float64) figure {
	return withRatios(ours, baseline, divide(ours, baseline))
}

func lessIsBetter(ours, baseline []float64) figure {
	return withRatios(ours, baseline, divide(baseline, ours))
}

func withRatios(ours, baseline, ratios []float64) figure {
	f := alone(ours...)
	f.Baseline = new(rounded(median(baseline)))
	f.Ratio = rounded(median(ratios))
	if len(ratios) > 1 {
		f.Range = [2]float64{rounded(slices.Min(ratios)), rounded(slices.Max(ratios))}
	}
	return f
}

// divide returns the ratio of a to b in each round. If one of them was measured only once, because it takes minutes,
// there is a single ratio.
func divide(a, b []float64) []float64 {
	if len(a) == 1 || len(b) == 1 {
		return []float64{median(a) / median(b)}
	}

	ratios := make([]float64, len(a))
	for i := range ratios {
		ratios[i] = a[i] / b[i]
	}
	return ratios
}

func median(values []float64) float64 {
	return slices.Sorted(slices.Values(values))[len(values)/2]
}

// seconds returns how long do takes.
func seconds(do func()) float64 {
	began := time.Now()
	do()
	return time.Since(began).Seconds()
}
