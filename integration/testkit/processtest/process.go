// Package processtest simulates processes that use a store. Each has its own client and lease, so tests can revoke
// one's lease without affecting the others.
//
// It is for Tenure's own tests, and is not a supported API.
package processtest

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/lease"
)

// ttl is long because renewals can take many seconds on a busy machine, where an embedded etcd gets a quarter of the
// CPU time. ReplaceLease takes up to a third of ttl.
const ttl = 20 * time.Second

// closeTimeout limits closing the keeper.
const closeTimeout = 10 * time.Second

// Process is a simulated process with a store.
type Process struct {
	Client *clientv3.Client
	Keeper *lease.Keeper
	Store  *etcdstore.Store

	admin *clientv3.Client
}

// Start starts a process that runs until the test ends.
func Start(t *testing.T, endpoints []string, options *etcdstore.Options) *Process {
	t.Helper()
	return StartWith(t, func() *clientv3.Client { return etcdtest.NewClient(t, endpoints) }, options)
}

// StartWith is [Start] with a function that creates the etcd clients.
func StartWith(t *testing.T, newClient func() *clientv3.Client, options *etcdstore.Options) *Process {
	t.Helper()
	p := &Process{Client: newClient(), admin: newClient()}
	var err error
	p.Keeper, err = lease.NewKeeper(t.Context(), p.Client, &lease.Options{TTL: ttl})
	require.NoError(t, err)
	p.Store, err = etcdstore.NewWithKeeper(p.Client, p.Keeper, options)
	require.NoError(t, err)
	t.Cleanup(func() { p.end(t) })
	return p
}

func (p *Process) end(t *testing.T) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()
	require.NoError(t, p.Keeper.Close(ctx))
}

// ReplaceLease revokes the lease and waits until the process has a new one.
func (p *Process) ReplaceLease(t *testing.T) {
	t.Helper()
	term, err := p.Keeper.Term(t.Context())
	require.NoError(t, err)
	_, err = p.admin.Revoke(t.Context(), term.ID())
	require.NoError(t, err)
	<-term.Done()
	_, err = p.Keeper.Term(t.Context())
	require.NoError(t, err)
}
