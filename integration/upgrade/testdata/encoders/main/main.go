// Command encoders has the baseline's encoders write a record of each type with all of its fields.
package main

import (
	"context"
	"log"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/etcdstore/etcdenv"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/lease"
)

func main() {
	ctx := context.Background()
	etcd := must(etcdenv.Connect(ctx, nil))
	store := must(groups.Open(etcd, "", zap.NewNop()))

	first := must(etcd.Grant(ctx, 3600)).ID
	second := must(etcd.Grant(ctx, 3600)).ID

	for _, puts := range [][]clientv3.Op{
		store.RareRecords(first, second),
		lease.RareRecords("/locks/rare", first, second),
	} {
		must(etcd.Txn(ctx).Then(puts...).Commit())
	}

	must(store.WriteRareAbandoned(ctx))
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}

	return value
}
