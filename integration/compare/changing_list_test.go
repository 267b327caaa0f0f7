package compare_test

import (
	"testing"

	"github.com/tenure-go/tenure/integration/testkit/churn"
)

// benchChangingList measures a service whose tenants come and go, in virtual time.
func benchChangingList(t *testing.T, m mode) figures {
	results := make(figures)
	for _, c := range churn.Cases() {
		ours := make(series)
		for range m.rounds() {
			r := c.Run(t)
			ours.add(measures{"stored": r.Stored, "calls": r.Calls, "moves": r.Moves, "wait": r.Wait.Seconds()})
		}

		results[c.String()+", stored"] = lessIsBetter(ours["stored"], []float64{c.Before.Stored})
		results[c.String()+", calls"] = lessIsBetter(ours["calls"], []float64{c.Before.Calls})
		results[c.String()+", wait"] = lessIsBetter(ours["wait"], []float64{c.Before.Wait.Seconds()})

		// There may be none.
		results[c.String()+", moves"] = counts(rounded(median(ours["moves"])), c.Before.Moves)
	}

	return results
}
