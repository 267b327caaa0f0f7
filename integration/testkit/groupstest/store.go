// Package groupstest gives tests access to all records of a group, through packages etcdstore and groups.
//
// It is for Tenure's own tests, and is not a supported API.
package groupstest

import (
	"context"
	"errors"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/lease"
)

// Store combines a process's two stores, which share one session.
type Store struct {
	*groups.Store
	*ownerships
}

type ownerships = etcdstore.Store

// New returns the stores of a process. If keeper is nil they cannot claim, like an operator's stores.
func New(client *clientv3.Client, keeper *lease.Keeper, options *etcdstore.Options) (*Store, error) {
	store, err := etcdstore.NewWithKeeper(client, keeper, options)
	if err != nil {
		return nil, errors.Join(errors.New("open the stores"), err)
	}
	return &Store{groups.New(store.Session()), store}, nil
}

// Close closes both stores.
func (s *Store) Close(ctx context.Context) error { return s.ownerships.Close(ctx) }
