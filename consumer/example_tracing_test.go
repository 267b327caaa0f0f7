package consumer_test

import (
	"context"
	"fmt"
	"log/slog"
	"os"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/codes"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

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

// slogCore passes zap's entries to a logger of package slog.
type slogCore struct{ to *slog.Logger }

// The levels of both packages are 0 for "info", but slog's are four apart.
func (c slogCore) Enabled(level zapcore.Level) bool {
	return c.to.Enabled(context.Background(), 4*slog.Level(level))
}

func (c slogCore) Check(entry zapcore.Entry, checked *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if c.Enabled(entry.Level) {
		return checked.AddCore(entry, c)
	}

	return checked
}

func (c slogCore) Write(entry zapcore.Entry, fields []zapcore.Field) error {
	c.to.Log(context.Background(), 4*slog.Level(entry.Level), entry.Message, attributes(fields)...)
	return nil
}

func (c slogCore) With(fields []zapcore.Field) zapcore.Core { //nolint:ireturn // The interface requires it.
	return slogCore{c.to.With(attributes(fields)...)}
}

func (slogCore) Sync() error { return nil }

func attributes(fields []zapcore.Field) (pairs []any) {
	encoder := zapcore.NewMapObjectEncoder()
	for _, field := range fields {
		field.AddTo(encoder)
	}

	for key, value := range encoder.Fields {
		pairs = append(pairs, key, value)
	}

	return pairs
}

// A consumer has OpenTelemetry spans for its reads and its calls, and logs to package slog.
func Example_tracing() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()

	logger := zap.New(slogCore{slog.New(slog.NewJSONHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))})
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
