// Package storeaccess exposes internals of package etcdstore to the rest of this module. They are not public because a
// program could use them to break the store's guarantees.
//
// etcdstore.Store and etcdstore.Claim each embed a handle under an unexported name, and inherit its unexported method,
// which only this package can call. Each use is thus type-checked without adding to the public API.
package storeaccess

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/session"
)

// StoreHandle is embedded in etcdstore.Store.
type StoreHandle struct{ shared *session.Session }

// NewStoreHandle returns the handle of a store.
func NewStoreHandle(s *session.Session) StoreHandle { return StoreHandle{s} }

func (h StoreHandle) session() *session.Session { return h.shared }

// Session returns the session of an *etcdstore.Store, which also serves the records of members and assignments.
func Session(store interface{ session() *session.Session }) *session.Session { return store.session() }

// ClaimHandle is embedded in etcdstore.Claim.
type ClaimHandle struct{ full FullClaim }

// NewClaimHandle returns the handle of a claim.
func NewClaimHandle(full FullClaim) ClaimHandle { return ClaimHandle{full} }

func (h ClaimHandle) claim() FullClaim { return h.full } //nolint:ireturn // Package etcdstore implements it.

// Claim returns the full form of an *etcdstore.Claim.
func Claim(c interface{ claim() FullClaim }) FullClaim { return c.claim() } //nolint:ireturn // As above.

// FullClaim is an etcdstore.Claim that reads and writes whole checkpoint records instead of positions.
type FullClaim interface {
	Record() tenure.Ownership
	Fence() clientv3.Cmp
	Err() error
	Context() context.Context

	// Start returns false if there is no checkpoint.
	Start() (tenure.Checkpoint, bool, error)

	// Checkpoint and Release fill in the group, the partition and the owner. last may be nil.
	Checkpoint(ctx context.Context, at tenure.Checkpoint, ops ...clientv3.Op) error
	Release(ctx context.Context, last *tenure.Checkpoint, ops ...clientv3.Op) error

	Origin() Origin
}

// Origin describes the records that a claim has found. The readers of the Event Hubs SDKs outlive their claims, so
// etcdstore.ProcessorStore needs it to relate one claim to the next.
type Origin struct {
	// Replaced is the ModRevision of the ownership that the claim has replaced, or 0 if there was none or it is unknown.
	Replaced int64

	// StartRevision is the ModRevision of the checkpoint, or 0 if there was none.
	StartRevision int64

	// StartIsOwn means that the same store wrote the checkpoint.
	StartIsOwn bool
}
