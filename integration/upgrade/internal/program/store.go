package program

import (
	"context"
	"errors"
	"math"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
)

// EdgeCases are names and positions that are easy to get wrong.
var EdgeCases = map[string]tenure.Position{
	"0":      tenure.At(0).WithOffset("0"),
	"1":      tenure.At(41),
	"2":      tenure.At(math.MaxInt64).WithOffset("9007199254740993"),
	"a/b %ü": tenure.AtOffset(`0:1:"x"`),
	"..":     tenure.At(7).WithOffset("007").WithGeneration("2026-01-02T03:04:05.678Z"),
}

// useStore writes the edge cases as an SDK would, and owns their partitions until it is stopped.
func (p *program) useStore(ctx context.Context) (err error) {
	store, err := etcdstore.NewCheckpointStore(ctx, p.etcd, nil)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, store.Close(context.WithoutCancel(ctx))) }()

	for id, position := range EdgeCases {
		ownership := tenure.Ownership{Group: p.group, PartitionID: id, OwnerID: "sdk-1"}
		if _, err := store.ClaimOwnership(ctx, []tenure.Ownership{ownership}); err != nil {
			return err
		}

		checkpoint := tenure.Checkpoint{Group: p.group, PartitionID: id, Position: position}
		if err := store.UpdateCheckpoint(ctx, checkpoint); err != nil {
			return err
		}
	}

	<-ctx.Done()
	return nil
}
