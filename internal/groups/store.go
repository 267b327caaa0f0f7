// Package groups keeps the other records of consumer groups in etcd: who is a member, which member plans, what the
// planner has assigned, what operators have asked for, and which events were skipped. Ownerships and checkpoints are
// those of package etcdstore.
//
// Claims alone decide who owns a partition. If the records of members, assignments or controls are wrong or missing,
// partitions are badly distributed, but no partition has two owners.
package groups

import (
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/internal/loglimit"
	"github.com/tenure-go/tenure/internal/session"
)

// Store stores the records of consumer groups in etcd. It is safe for concurrent use.
type Store struct {
	*session.Session

	// Timeline dates the revisions since the store's member became a candidate for planner.
	Timeline Timeline
}

// New returns the records that share a session with a store of ownerships. They end with that store.
func New(shared *session.Session) *Store { return &Store{Session: shared} }

// Open returns a store without a lease, for operators: they read groups and set controls, but are no members. It sends
// nothing. Close it to stop its goroutines.
//
// Errors: [tenure.ErrInvalidArgument].
func Open(client *clientv3.Client, prefix string, log *zap.Logger) (*Store, error) {
	keys, err := session.KeysFor(client, prefix)
	if err != nil {
		return nil, err
	}
	return New(session.New(client, nil, keys, loglimit.New(log))), nil
}

// Close ends the store's calls and goroutines. Only the owner of the session calls it.
func (s *Store) Close() {
	s.End()
	s.Wait()
}
