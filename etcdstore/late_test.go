package etcdstore

import (
	"context"
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/integration/testkit/network"
	"github.com/tenure-go/tenure/internal/etcd/txn"
)

// A store resends a request that gets no response, so the first copy may reach etcd long after its call has returned.
// This file has the network that does this to a real etcd, for late_claim_test.go and late_checkpoint_test.go.

// lateCopies is how many late copies each scenario makes by default.
const lateCopies = 100

// lateNetwork is a network that delays the first copies of requests, once.
type lateNetwork struct {
	t       *testing.T
	route   *network.Route
	direct  *clientv3.Client    // bypasses the route
	sent    *network.TxnCounter // counts the copies that the route's client sends
	reached *network.TxnCounter // counts the copies that reach etcd, from any client
}

// newLateNetwork returns a network to an etcd from [network.StartEtcd].
func newLateNetwork(t *testing.T, cluster *etcdtest.Cluster, reached *network.TxnCounter) *lateNetwork {
	t.Helper()
	sent := network.NewTxnCounter()

	return &lateNetwork{
		t:       t,
		route:   network.NewRoute(t, cluster, sent.OnClient),
		direct:  cluster.Client(t),
		sent:    sent,
		reached: reached,
	}
}

// delay runs start, which must begin calls that put this many records through the stores. It returns when the network
// holds the first copy of each.
func (n *lateNetwork) delay(records int, stores []*Store, start func(context.Context)) *heldCopies {
	n.t.Helper()
	ctx, cancel := context.WithCancel(harness.Context(n.t))
	n.t.Cleanup(cancel)

	var clients []*txn.Client
	for _, s := range stores {
		clients = append(clients, s.session.Txn)
	}

	earlier := n.sent.IDs()
	n.route.Hold(clients...)
	start(ctx)

	n.sent.Wait(n.t, "the first copies", func(counts map[string]network.TxnCount) bool {
		return len(counts) >= len(earlier)+records
	})
	ids := slices.DeleteFunc(n.sent.IDs(), func(id string) bool { return slices.Contains(earlier, id) })
	require.Len(n.t, ids, records)
	n.route.AwaitHeld(n.t, ids)

	return &heldCopies{network: n, ids: ids, cancel: cancel}
}

// heldCopies are the first copies of claims or checkpoints, which have been sent but have not reached etcd.
type heldCopies struct {
	network *lateNetwork
	ids     []string // of the records that they put
	cancel  context.CancelFunc

	deliveredAfter int64 // etcd's revision when deliver was called
}

// cancelCalls cancels the callers' context. The network drops the cancellations, because etcd could otherwise receive
// them together with the copies, and ignore those.
func (c *heldCopies) cancelCalls() {
	c.network.route.DropWrites()
	c.cancel()
}

// loseConnection breaks the connection that holds the copies. Retries use a new one, and overtake them.
func (c *heldCopies) loseConnection() { c.network.route.LoseConnection() }

// requireRetriesApplied requires that etcd has applied as many retries as there are copies: each exactly once.
func (c *heldCopies) requireRetriesApplied() {
	t := c.network.t
	t.Helper()

	// If a retry times out, the next one may complete the call before the first is counted.
	c.network.reached.Wait(t, "the retries to be counted", func(counts map[string]network.TxnCount) bool {
		return !slices.ContainsFunc(c.ids, func(id string) bool { return counts[id].Applied == 0 })
	})

	require.Equal(t, len(c.ids), c.network.reached.Sum(c.ids).Applied, "retries that etcd has applied")
}

// deliver lets all copies reach etcd, and returns how many of them it has applied.
func (c *heldCopies) deliver() (applied int) {
	n := c.network
	n.t.Helper()

	before := n.reached.Sum(c.ids)
	now, err := n.direct.Get(harness.Context(n.t), "/now")
	require.NoError(n.t, err)
	c.deliveredAfter = now.Header.Revision

	n.route.Deliver()
	n.reached.AwaitCopies(n.t, n.sent, n.route, c.ids)

	after := n.reached.Sum(c.ids)
	arrived := after.Copies - before.Copies
	applied = after.Applied - before.Applied
	fmt.Printf("%s: %d of %d late copies arrived, %d were applied\n", n.t.Name(), arrived, len(c.ids), applied)
	require.GreaterOrEqual(n.t, arrived, len(c.ids), "late copies that reached etcd")

	return applied
}
