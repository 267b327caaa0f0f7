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

// openCheckpointStore opens the checkpoint store of a process.
func openCheckpointStore(ctx context.Context) (store *etcdstore.CheckpointStore, closeStore func()) {
	client, err := clientv3.New(clientv3.Config{Endpoints: etcdtest.Shared()}) // in a program: the addresses of your etcd
	if err != nil {
		log.Panic(err)
	}

	if store, err = etcdstore.NewCheckpointStore(ctx, client, nil); err != nil {
		log.Panic(err)
	}

	return store, func() { _ = errors.Join(store.Close(ctx), client.Close()) }
}

// One Processor claims a partition and writes a checkpoint. A second one steals the partition, and resumes there.
func ExampleCheckpointStore() {
	ctx := context.Background()
	group := tenure.Group{Namespace: "shop.servicebus.windows.net", Stream: "orders", Name: "$Default"}

	// Each Processor has its own store.
	first, closeFirst := openCheckpointStore(ctx)
	defer closeFirst()
	second, closeSecond := openCheckpointStore(ctx)
	defer closeSecond()

	// The partition has no record yet, so the claim needs no ETag.
	won, err := first.ClaimOwnership(ctx, []tenure.Ownership{{Group: group, PartitionID: "0", OwnerID: "first"}})
	if err != nil || len(won) == 0 {
		log.Panic("not claimed: ", err)
	}

	checkpoint := tenure.Checkpoint{Group: group, PartitionID: "0", Position: tenure.At(41).WithOffset("4100")}
	if err := first.UpdateCheckpoint(ctx, checkpoint); err != nil {
		log.Panic(err)
	}

	// To steal a partition, claim it with the listed ETag. The claim loses if the record has changed since.
	listed, err := second.ListOwnership(ctx, group)
	if err != nil {
		log.Panic(err)
	}
	fmt.Println("owner:", listed[0].OwnerID)

	listed[0].OwnerID = "second"
	won, err = second.ClaimOwnership(ctx, listed)
	if err != nil || len(won) == 0 {
		log.Panic("not stolen: ", err)
	}

	checkpoints, err := second.ListCheckpoints(ctx, group)
	if err != nil {
		log.Panic(err)
	}
	fmt.Println("second starts after:", checkpoints[0].Position)

	// The first Processor's reader is still open, but can no longer write.
	checkpoint.Position = tenure.At(42).WithOffset("4200")
	err = first.UpdateCheckpoint(ctx, checkpoint)
	fmt.Println("first has lost the partition:", errors.Is(err, tenure.ErrOwnershipLost))

	// Output:
	// owner: first
	// second starts after: sequence number 41, offset 4100
	// first has lost the partition: true
}
