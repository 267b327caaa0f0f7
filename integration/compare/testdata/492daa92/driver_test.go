package compare_test

import (
	"context"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/balancer/eventhubs"
	"github.com/tenure-go/tenure/balancer/exactlyonce"
)

func (p program) consume(ctx context.Context, handle func(hubEvent) error) error {
	return p.run(ctx, func(_ context.Context, _ eventhubs.Partition, events []hubEvent) error {
		for _, e := range events {
			if err := handle(e); err != nil {
				return err
			}
		}
		return nil
	})
}

func (p program) apply(
	ctx context.Context, pool *pgxpool.Pool, apply func(context.Context, pgx.Tx, hubEvent) error,
) error {
	db, err := exactlyonce.Pgx(ctx, pool)
	if err != nil {
		return err
	}
	return p.run(ctx, exactlyonce.Handler(db, "effects",
		func(ctx context.Context, tx pgx.Tx, _ exactlyonce.Partition, events []hubEvent) error {
			for _, e := range events {
				if err := apply(ctx, tx, e); err != nil {
					return err
				}
			}
			return nil
		}))
}

func (p program) run(ctx context.Context, handler eventhubs.Handler) error {
	client, err := eventhubs.NewClientFromConnectionString(p.connectionString, "", p.group, nil)
	if err != nil {
		return err
	}
	defer func() { _ = client.Close(context.Background()) }()
	return eventhubs.Run(ctx, p.etcd, client, handler, &eventhubs.Options{
		Balancer: balancer.Options{Logger: zap.NewNop()}, BatchSize: p.batch, Concurrency: p.concurrency, Key: p.key,
		SkipAfter: p.skipAfter,
	})
}

func runPlain(
	ctx context.Context, etcd *clientv3.Client, owner string, partitions []string,
	handle func(stop <-chan struct{}, record func(position int64)),
) error {
	source := func(context.Context) ([]string, error) { return partitions, nil }
	return balancer.Run(ctx, etcd, groupOf("scale"), source, func(ctx context.Context, p *balancer.Partition) error {
		handle(p.Draining(), func(n int64) { _ = p.Checkpoint(ctx, balancer.At(n)) }) // The test counts those in etcd.
		return nil
	}, &balancer.Options{OwnerID: owner})
}
