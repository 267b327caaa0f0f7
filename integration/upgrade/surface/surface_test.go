//go:build integration

package surface_test

import "testing"

func TestSurface_KeepsGoAPI(t *testing.T) {
	t.Parallel()

	before := baselineTree(t)
	after := currentTree(t)
	requireExcused(t, compareGoAPI(t, before, after), newSteps(t, before, after))
}

func TestSurface_KeepsFlags(t *testing.T) {
	t.Parallel()
	requireKept(t, readFlags)
}

func TestSurface_KeepsVariables(t *testing.T) {
	t.Parallel()
	requireKept(t, readVariables)
}

func TestSurface_KeepsMetrics(t *testing.T) {
	t.Parallel()
	requireKept(t, readMetrics)
}

func TestSurface_KeepsAlerts(t *testing.T) {
	t.Parallel()
	requireKept(t, readAlerts)
}

func TestSurface_KeepsJSONFields(t *testing.T) {
	t.Parallel()
	requireKept(t, readJSONFields)
}

func TestSurface_KeepsLogFields(t *testing.T) {
	t.Parallel()
	requireKept(t, readLogFields)
}

func TestSurface_KeepsChartValues(t *testing.T) {
	t.Parallel()
	requireKept(t, readChartValues)
}

// reader returns one part of a tree's surface.
type reader func(*testing.T, tree) surface

// requireKept fails the test if the current tree breaks a part of the baseline's surface without an upgrade step.
func requireKept(t *testing.T, read reader) {
	t.Helper()

	before := baselineTree(t)
	after := currentTree(t)
	requireExcused(t, compare(read(t, before), read(t, after)), newSteps(t, before, after))
}
