package compare_test

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"
)

// comparison compares Tenure with alternatives. Each round measures every candidate once, in a different order, so that
// background load affects all of them alike. Ratios are computed only within a round.
type comparison struct {
	name       string
	about      string // description of the measurement
	candidates []candidate
	rows       []row
}

// candidate is one of the compared systems. Tenure is the first one.
type candidate struct {
	name    string
	measure func(t *testing.T) measures
}

// measures are the results of a measurement, by name.
type measures map[string]float64

// row is a table row that compares one measure with one alternative.
type row struct {
	measure      string
	unit         string
	scale        float64 // factor from the measured value to the unit
	lessIsBetter bool
	subject      string // the compared candidate; "" means Tenure
	peer         string
	target       float64 // minimum ratio; 0 means none
}

// results are the results of a comparison.
type results struct {
	comparison

	rounds []map[string]measures // by candidate
}

// run runs the comparison. The first round is a warm-up and is discarded.
func (c comparison) run(t *testing.T, rounds int) results {
	t.Helper()
	o := results{comparison: c}
	for round := range rounds + 1 {
		now := make(map[string]measures)
		for _, candidate := range c.order(round) {
			now[candidate.name] = candidate.measure(t)
		}
		if round > 0 {
			o.rounds = append(o.rounds, now)
		}
		t.Logf("%s: round %d of %d", c.name, round, rounds)
	}
	return o
}

// order returns the order of the candidates in a round. It rotates every round and reverses every other round, because
// one measurement can affect the next.
func (c comparison) order(round int) []candidate {
	first := round % len(c.candidates)
	order := slices.Concat(c.candidates[first:], c.candidates[:first])
	if round%2 == 1 {
		slices.Reverse(order)
	}
	return order
}

// values returns a candidate's results for all rounds.
func (o results) values(candidate, measure string) []float64 {
	values := make([]float64, len(o.rounds))
	for i, round := range o.rounds {
		values[i] = round[candidate][measure]
	}
	return values
}

// subject returns the candidate that a row compares with the peer.
func (o results) subject(r row) string {
	if r.subject != "" {
		return r.subject
	}
	return o.candidates[0].name
}

// ratios returns the ratio to the peer in each round. Above 1 is better.
func (o results) ratios(r row) []float64 {
	ours, theirs := o.values(o.subject(r), r.measure), o.values(r.peer, r.measure)
	ratios := make([]float64, len(ours))
	for i := range ours {
		ratios[i] = ours[i] / theirs[i]
		if r.lessIsBetter {
			ratios[i] = 1 / ratios[i]
		}
	}
	return ratios
}

// table returns the results in Markdown.
func (o results) table() string {
	var text strings.Builder
	fmt.Fprintf(&text, "### %s\n\n%s\n\n", o.name, o.about)
	text.WriteString("| | Tenure | compared with | | ratio: median (min to max) | target |\n|---|--:|---|--:|--:|--:|\n")
	for _, r := range o.rows {
		ratios := o.ratios(r)
		target := "–"
		if r.target > 0 {
			met := "met"
			if median(ratios) < r.target {
				met = "**missed**"
			}
			target = fmt.Sprintf("%s, %s", formatNumber(r.target), met)
		}
		value := func(candidate string) string {
			return formatNumber(median(o.values(candidate, r.measure)) * r.scale)
		}
		what := r.measure
		if r.subject != "" {
			what += " of " + r.subject
		}
		fmt.Fprintf(&text, "| %s, %s | %s | %s | %s | %s (%s to %s) | %s |\n", what, r.unit, value(o.subject(r)),
			r.peer, value(r.peer), formatNumber(median(ratios)), formatNumber(slices.Min(ratios)),
			formatNumber(slices.Max(ratios)), target)
	}
	return text.String()
}

// formatNumber formats a number with three significant digits.
func formatNumber(x float64) string {
	switch {
	case math.IsNaN(x):
		return "–"
	case math.IsInf(x, 1):
		return "∞"
	case x >= 100:
		return fmt.Sprintf("%.0f", x)
	case x >= 10:
		return fmt.Sprintf("%.1f", x)
	}
	return fmt.Sprintf("%.2f", x)
}

// formatValue formats a count without decimals, and other values with three significant digits.
func formatValue(x float64, unit string) string {
	if unit == "" {
		return fmt.Sprintf("%.0f", x)
	}
	return formatNumber(x)
}

// seconds returns how long do takes.
func seconds(do func()) float64 {
	began := time.Now()
	do()
	return time.Since(began).Seconds()
}
