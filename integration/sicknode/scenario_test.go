//go:build integration

package sicknode

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/internal/retry"
)

const (
	ttl       = 10 * time.Second
	faultTime = 40 * time.Second

	// slowResponse is how long each read and write takes in a slow cluster.
	slowResponse = 1500 * time.Millisecond
)

// scenario is a cell, and the circumstances that are not dimensions of the matrix.
type scenario struct {
	cell   cell
	client clientKind
	quorum time.Duration // how long healthy nodes need for a read or write
	spread spread
}

// spread is which nodes have the fault.
type spread string

const (
	oneNode  spread = ""
	twoNodes spread = "two"
	rolling  spread = "rolling" // one after another
)

// newScenario returns a cell in the circumstances that the flags describe.
func newScenario(c cell) scenario {
	return scenario{cell: c, client: clientKind(*clientFlag), quorum: *quorumFlag, spread: spread(*spreadFlag)}
}

// test runs the scenario several times in one subtest.
func (s scenario) test(t *testing.T, runs int) (results []result) {
	t.Run(s.cell.String(), func(t *testing.T) {
		require.Contains(t, []clientKind{openClient, ownClient, bareClient, balancedClient}, s.client, "-client")
		require.Contains(t, []spread{oneNode, twoNodes, rolling}, s.spread, "-spread")

		for seed := range runs * *runsFlag {
			var r result
			synctest.Test(t, func(t *testing.T) { r = s.run(t, seed) })

			r.report(t)
			results = append(results, r)
		}
	})

	return results
}

// run plays the scenario once, in a synctest bubble.
func (s scenario) run(t *testing.T, seed int) result {
	c := newCluster(t, uint64(seed), s.cell.Size, s.cell.Tokens)
	c.setDelay(s.quorum)

	// An authentication may outlive its client, and has to end before the bubble does.
	defer pause(5 * time.Second)

	f := newFleet(t, s.client, c.access(s.client), c.etcd.Observer())
	defer f.stop()

	// In a slow cluster, a start alone is more requests than fit into a TTL.
	if s.cell.Fault != slow {
		f.journal.limit = ttl
	}

	// The processes start on a healthy cluster.
	subjects[s.cell.Subject](f)
	pause(4*time.Second + 20*s.quorum)
	require.True(t, f.hasStarted(), "the work has not started on a healthy cluster")

	if s.cell.History == elected {
		c.etcd.MoveLeader(0)
		pause(6 * time.Second)
	}

	// The fault begins anywhere between two renewals.
	pause(retry.Jitter(ttl / 3))

	var requests, logins int64
	f.endure(func() {
		c.requests.Store(0)
		c.logins.Store(0)
		s.playFault(c, c.nodes[seed%len(c.nodes)])
		requests = c.requests.Load()
		logins = c.logins.Load()
	})

	r := f.journal.result(s.cell)
	r.Requests = requests
	r.Logins = logins
	for _, n := range c.nodes {
		r.ByNode = append(r.ByNode, n.requests.Load())
	}

	return r
}

// playFault returns when the cluster is healthy again.
func (s scenario) playFault(c *cluster, sick *node) {
	if s.cell.Fault == slow {
		c.setDelay(slowResponse)
		pause(faultTime)
		c.setDelay(s.quorum)

		return
	}

	sick.set(s.cell.Fault, s.cell.Role)
	if s.cell.Role == leader {
		c.etcd.MoveLeader(0)
	}

	switch s.spread {
	case oneNode:
		pause(faultTime)
	case twoNodes:
		c.after(sick).set(s.cell.Fault, follower)
		pause(faultTime)
		c.after(sick).heal()
	case rolling:
		for range 4 {
			pause(faultTime / 4)
			sick.heal()
			sick = c.after(sick)
			sick.set(s.cell.Fault, follower)
		}
	}

	sick.heal()
}
