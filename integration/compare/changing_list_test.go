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

		for measure, values := range ours {
			results[c.String()+", "+measure] = alone(values...)
		}
	}

	return results
}
