package storetest

import (
	"context"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
)

// CheckpointStore is the CheckpointStore interface of the Event Hubs SDK with this module's types.
type CheckpointStore interface {
	ClaimOwnership(ctx context.Context, ownerships []tenure.Ownership) ([]tenure.Ownership, error)
	ListOwnership(ctx context.Context, group tenure.Group) ([]tenure.Ownership, error)
	ListCheckpoints(ctx context.Context, group tenure.Group) ([]tenure.Checkpoint, error)
	UpdateCheckpoint(ctx context.Context, checkpoint tenure.Checkpoint) error
}

// test is one rule of the suite. Its name states the rule, and a comment gives the reason if that is not obvious.
type test struct {
	name string
	run  func(*scope)
}

// Run tests checkpoint stores on the etcd that newClient connects to. If wrap is not nil, the tests call each store
// through its result.
func Run(t *testing.T, newClient func() *clientv3.Client, wrap func(*etcdstore.CheckpointStore) CheckpointStore) {
	t.Helper()
	b := backend{etcd: newClient(), newClient: newClient, wrap: wrap}
	first := b.open(t)
	second := b.open(t)

	suites := []struct {
		name  string
		tests []test
		waits bool // whether the tests wait for leases, so they use their own stores and run in parallel
	}{
		{name: "claims", tests: claims},
		{name: "listings", tests: listings},
		{name: "names", tests: names},
		{name: "checkpoints", tests: checkpoints},
		{name: "processors", tests: processors},
		{name: "records", tests: records},
		{name: "leases", tests: leases, waits: true},
	}

	for _, suite := range suites {
		t.Run(suite.name, func(t *testing.T) {
			for _, test := range suite.tests {
				t.Run(test.name, func(t *testing.T) {
					if suite.waits {
						t.Parallel()
					}

					test.run(&scope{T: t, backend: b, a: first, b: second, group: newGroup()})
				})
			}
		})
	}
}
