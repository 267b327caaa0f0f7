package consumer_test

import (
	"context"
	"fmt"
	"log/slog"
	"os"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/codes"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
)

var tracer = otel.Tracer("orders")

// tracedStream has a span for each read. It embeds the stream, and so keeps all that it can do.
type tracedStream[T any] struct{ consumer.Stream[T] }

func (s tracedStream[T]) Open(
	ctx context.Context, p *consumer.Partition, after tenure.Position,
) (consumer.Reader[T], error) {
	reader, err := s.Stream.Open(ctx, p, after)
	if err != nil {
		return nil, err
	}

	return tracedReader[T]{reader}, nil
}

type tracedReader[T any] struct{ consumer.Reader[T] }

func (r tracedReader[T]) Read(ctx context.Context, limit int) (consumer.Page[T], error) {
	ctx, span := tracer.Start(ctx, "receive")
	defer span.End()

	// A drain cancels the read, which is no failure.
	page, err := r.Reader.Read(ctx, limit)
	if err != nil && ctx.Err() == nil {
		span.SetStatus(codes.Error, err.Error())
	}

	return page, err
}

// traced adds a span to a function for Each.
func traced[T any](handle func(context.Context, consumer.Event[T]) error) consumer.Handler[T] {
	return consumer.Each(func(ctx context.Context, e consumer.Event[T]) error {
		ctx, span := tracer.Start(ctx, "process")
		defer span.End()

		err := handle(ctx, e)
		if err != nil {
			span.SetStatus(codes.Error, err.Error())
		}

		return err
	})
}

// A consumer has OpenTelemetry spans for its reads and its calls, and logs to package slog.
func Example_tracing() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()

	logger := tenure.LoggerFromSlog(slog.New(slog.NewJSONHandler(os.Stderr, nil)))
	stream := tracedStream[string]{wordStream("tracing", "tea")}
	handler := traced(func(_ context.Context, e consumer.Event[string]) error {
		fmt.Println("packed", e.Value)
		stop()
		return nil
	})

	options := new(consumer.Options)
	options.Logger = logger
	consume(ctx, stream, handler, options)
	// Output:
	// packed tea
}
