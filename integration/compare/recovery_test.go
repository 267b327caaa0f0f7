package compare_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit/recovery"
)

const claimsSent = "claims"

// benchRecovery measures large fleets on a small etcd, in virtual time.
func benchRecovery(t *testing.T, m mode) figures {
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
			results[name+", "+measure] = alone(values...)
		}
	}

	return results
}
