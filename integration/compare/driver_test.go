package compare_test

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/eventhubs"
	"github.com/tenure-go/tenure/consumer/exactlyonce"
)

const batchWait = 5 * time.Millisecond

func (p program) consume(ctx context.Context, handle func(hubEvent) error) error {
	if p.batch == 1 {
		return p.run(ctx, consumer.Each(func(_ context.Context, e eventhubs.Event) error { return handle(e.Value) }))
	}
	return p.run(ctx, consumer.Batch(p.batch, batchWait, func(_ context.Context, events []eventhubs.Event) error {
		for i := range events {
			if err := handle(events[i].Value); err != nil {
				return err
			}
		}
		return nil
	}))
}

func (p program) apply(
	ctx context.Context, pool *pgxpool.Pool, apply func(context.Context, pgx.Tx, hubEvent) error,
) error {
	db, err := exactlyonce.Pgx(ctx, pool)
	if err != nil {
		return err
	}
	return p.run(ctx, exactlyonce.Events(db, p.batch, batchWait,
		func(ctx context.Context, tx pgx.Tx, events []eventhubs.Event) error {
			for i := range events {
				if err := apply(ctx, tx, events[i].Value); err != nil {
					return err
				}
			}
			return nil
		}))
}

func (p program) run(ctx context.Context, handler consumer.Handler[hubEvent]) error {
	stream, err := eventhubs.FromConnectionString(p.connectionString, "", p.group, &eventhubs.Options{Key: p.key})
	if err != nil {
		return err
	}
	defer func() { _ = stream.Close() }()
	c, err := consumer.New(p.etcd, stream, handler, &consumer.Options{
		Logger: zap.NewNop(), Concurrency: p.concurrency, SkipAfter: p.skipAfter,
	})
	if err != nil {
		return err
	}
	return c.Run(ctx)
}

func runPlain(
	ctx context.Context, etcd *clientv3.Client, owner string, partitions []string,
	handle func(stop <-chan struct{}, record func(position int64)),
) error {
	member, err := balancer.New(etcd, groupOf("scale"), balancer.Fixed(partitions...),
		func(ctx context.Context, p *balancer.Partition) error {
			handle(ctx.Done(), func(n int64) { p.Mark(tenure.At(n)) })
			return nil
		}, &balancer.Options{OwnerID: owner})
	if err != nil {
		return err
	}
	return member.Run(ctx)
}
