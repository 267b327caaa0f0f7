// Command fencing uses the four calls of a checkpoint store. Alice claims a partition and writes a checkpoint, Bob
// takes the partition over, and etcd rejects Alice's next checkpoint.
//
//	tenure dev
//	go run ./examples/fencing
package main

import (
	"context"
	"errors"
	"fmt"
	"log"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/etcdstore/etcdenv"
)

func main() {
	if err := run(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	etcd, err := etcdenv.Connect(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { _ = etcd.Close() }()

	// Each consumer has its own store. Normally they are in different processes.
	group := tenure.Group{Namespace: "example.servicebus.windows.net", Stream: "orders", Name: "$Default"}
	stores := make(map[string]*etcdstore.CheckpointStore)
	for _, name := range []string{"alice", "bob"} {
		if stores[name], err = etcdstore.NewCheckpointStore(ctx, etcd, nil); err != nil {
			return err
		}
		defer func() { _ = stores[name].Close(ctx) }()

		if err := consume(ctx, stores[name], group, name); err != nil {
			return err
		}
	}

	// Alice has not noticed the takeover. On Blob storage, this would move Bob's checkpoint back.
	late := tenure.Checkpoint{Group: group, PartitionID: "0", Position: tenure.At(10)}
	fmt.Println("alice is fenced:", errors.Is(stores["alice"].UpdateCheckpoint(ctx, late), tenure.ErrOwnershipLost))
	return nil
}

// consume takes the group's only partition, and handles its next ten events.
func consume(ctx context.Context, store *etcdstore.CheckpointStore, group tenure.Group, name string) error {
	owners, err := store.ListOwnership(ctx, group)
	if err != nil {
		return err
	}

	// With the listed ETag, the claim wins only if the record has not changed since.
	claim := tenure.Ownership{Group: group, PartitionID: "0", OwnerID: name}
	if len(owners) > 0 {
		claim.ETag = owners[0].ETag
		fmt.Println(name, "takes over from", owners[0].OwnerID)
	}
	won, err := store.ClaimOwnership(ctx, []tenure.Ownership{claim})
	if len(won) == 0 {
		return errors.Join(errors.New("partition 0 was not claimed"), err)
	}

	checkpoints, err := store.ListCheckpoints(ctx, group)
	if err != nil {
		return err
	}
	next := int64(0)
	if len(checkpoints) > 0 {
		next = checkpoints[0].Position.SequenceNumber() + 1
	}

	fmt.Println(name, "handles events", next, "to", next+9)
	return store.UpdateCheckpoint(ctx, tenure.Checkpoint{Group: group, PartitionID: "0", Position: tenure.At(next + 9)})
}
