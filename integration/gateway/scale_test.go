//go:build integration && sdks

package gateway

import (
	"fmt"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// Python's client stops stealing at the smallest fair share, so on its own it would stay at 10, 2, 2, and so on.
//
//nolint:paralleltest // Its twelve processes need the machine.
func TestScaleOut_BalancesPythonConsumers(t *testing.T) {
	f := newFleet(t, 32)
	first := f.serve("first", pythonAsyncio)
	f.awaitBalanced(first)

	f.awaitBalanced(append(f.joinTogether(11), first)...)
	f.verify()
}

// A member and a Python consumer both own far more than their share when others join. Only the Python consumer's excess
// is listed as expired.
//
//nolint:paralleltest // Its six processes need the machine.
func TestScaleOut_NeverListsMemberPartitionsAsExpired(t *testing.T) {
	// The shares have no remainder. Python stops at the smallest one, so the member might keep all of it.
	f := newFleet(t, 30)
	member := f.member()
	f.awaitBalanced(member)
	first := f.serve("first", pythonAsyncio)
	f.awaitBalanced(member, first)

	newcomers := f.joinTogether(4)
	f.awaitBalanced(append(newcomers, member, first)...)
	f.verify()

	var expired []string
	f.update(func() {
		for _, c := range newcomers {
			for _, r := range c.matching("expired") {
				expired = append(expired, r.Owner)
			}
		}
	})
	require.NotEmpty(t, expired)
	require.NotContains(t, expired, member.name)
}

// joinTogether lets n Python consumers join in the same round. Consumers that join one by one get even shares anyway.
func (f *fleet) joinTogether(n int) []*consumer {
	f.t.Helper()
	consumers := make([]*consumer, n)
	for i := range consumers {
		consumers[i] = f.serve(fmt.Sprint("newcomer-", i), pythonUsage("join-on-signal"))
		consumers[i].awaitCount("ready", 1)
	}

	for _, c := range consumers {
		c.signalClient(syscall.SIGUSR1)
	}

	return consumers
}
