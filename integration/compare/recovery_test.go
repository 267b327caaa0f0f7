package compare_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit/recovery"
)

const claimsSent = "claims"

// benchRecovery measures large fleets on a small etcd, in virtual time.
func benchRecovery(t *testing.T, m mode) figures {
	// The medians of five runs with the members of commit b1df52f5. In the other cases, those usually did not settle.
	before := map[string]series{
		"cold":      {duration: {1.3}, claimsSent: {1}},
		"first":     {duration: {3.1}, claimsSent: {3.74}},
		"pause":     {duration: {1.8}, claimsSent: {3}},
		"cut":       {duration: {4.1}, claimsSent: {5.46}},
		"slow_disk": {duration: {4.5}, claimsSent: {2}},

		// The medians of fifteen runs with commit 044ac3a8.
		"cut_three": {duration: {1.96}, claimsSent: {3.03}},
	}

	results := make(figures)
	for name, c := range recovery.Cases() {
		ours := make(series)
		for range pick(m, 15, 1) {
			result := c.Run(t)
			require.True(t, result.IsSettled, name)
			ours.add(measures{duration: result.Time.Seconds(), claimsSent: result.Claims})
		}
		t.Log(name, ours)

		for measure, values := range ours {
			f := alone(values...)
			if baseline, hasSettled := before[name]; hasSettled {
				f = lessIsBetter(values, baseline[measure])
			}
			results[name+", "+measure] = f
		}
	}

	return results
}
