package etcdstore_test

import (
	"context"
	"errors"
	"fmt"
	"log"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// open opens the store of a process.
func open(ctx context.Context) (store *etcdstore.Store, closeStore func()) {
	client, err := clientv3.New(clientv3.Config{Endpoints: etcdtest.Shared()}) // in a program: the addresses of your etcd
	if err != nil {
		log.Panic(err)
	}
	if store, err = etcdstore.New(ctx, client, nil); err != nil {
		log.Panic(err)
	}
	return store, func() { _ = errors.Join(store.Close(ctx), client.Close()) }
}

// Two processes own a partition one after the other. etcd rejects the late checkpoint of the first one.
func Example() {
	ctx := context.Background()
	first, closeFirst := open(ctx) // in each process
	defer closeFirst()
	second, closeSecond := open(ctx)
	defer closeSecond()

	group := tenure.NewGroup("orders", "example")
	owned, err := first.Claim(ctx, group, "first", []string{"0"}, nil)
	if err != nil || len(owned) == 0 {
		log.Panic("not claimed: ", err)
	}
	fmt.Println("first writes 41:", owned[0].Checkpoint(ctx, tenure.At(41)))

	listed, err := second.ListOwnership(ctx, group)
	if err != nil {
		log.Panic(err)
	}
	taken, err := second.Claim(ctx, group, "second", []string{"0"}, &etcdstore.ClaimOptions{Steal: listed})
	if err != nil || len(taken) == 0 {
		log.Panic("not taken: ", err)
	}
	err = owned[0].Checkpoint(ctx, tenure.At(42))
	fmt.Println("first has lost the partition:", errors.Is(err, tenure.ErrOwnershipLost))
	start, err := taken[0].Start()
	fmt.Println("second starts after:", start.SequenceNumber(), err)

	// Output:
	// first writes 41: <nil>
	// first has lost the partition: true
	// second starts after: 41 <nil>
}
