package storetest

import (
	"context"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
)

// CheckpointStore is the CheckpointStore interface of the Event Hubs SDK with this module's types.
type CheckpointStore interface {
	ClaimOwnership(ctx context.Context, ownerships []tenure.Ownership) ([]tenure.Ownership, error)
	ListOwnership(ctx context.Context, group tenure.Group) ([]tenure.Ownership, error)
	ListCheckpoints(ctx context.Context, group tenure.Group) ([]tenure.Checkpoint, error)
	UpdateCheckpoint(ctx context.Context, checkpoint tenure.Checkpoint) error
}

// Open opens another store on the backend that all stores of a [Run] share, like another process. The store has its own
// lease and is closed when t ends.
type Open func(t *testing.T) CheckpointStore

// Capabilities describes how stores differ. Run skips the tests that do not apply to a store.
type Capabilities struct {
	// Adapted means that the store is behind an interface of the Event Hubs SDKs: the names of a group are not
	// case-sensitive.
	Adapted bool

	// Etcd is a client of the etcd that holds the store's records.
	Etcd *clientv3.Client

	// Prefix is the prefix of the records' keys in Etcd. Defaults to "/tenure/v1".
	Prefix string

	// Kill simulates a crash of the store's process, and returns once its lease and records are deleted.
	Kill func(t *testing.T, store CheckpointStore)

	// ReplaceLease revokes a store's lease while its process is alive, and returns when the store has a new one.
	ReplaceLease func(t *testing.T, store CheckpointStore)
}

// need returns the name of a required capability that the store lacks, or "".
type need func(Capabilities) string

func missing(is bool, name string) string {
	if is {
		return ""
	}
	return name
}

func adapted(c Capabilities) string { return missing(c.Adapted, "Adapted") }
func exact(c Capabilities) string   { return missing(!c.Adapted, "exact names") }

// test tests one behavior of a store.
type test struct {
	name  string
	run   func(*scope)
	needs []need
}

// Run tests the stores that open returns.
func Run(t *testing.T, open Open, capabilities Capabilities) {
	t.Helper()
	if capabilities.Prefix == "" {
		capabilities.Prefix = "/tenure/v1"
	}
	a, b := open(t), open(t)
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
					for _, need := range test.needs {
						if missing := need(capabilities); missing != "" {
							t.Skip("the store does not declare: " + missing)
						}
					}
					if suite.waits {
						t.Parallel()
					}
					test.run(&scope{T: t, Capabilities: capabilities, open: open, a: a, b: b, group: newGroup()})
				})
			}
		})
	}
}
