package consumer_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/internal/driver"
)

// Metadata is a value like any other, and a source or a handler that calls a gRPC server needs it.
func TestRun_PassesValuesToProgramButNoMetadataToEtcd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hasKey := func(ctx context.Context) bool {
			sent, _ := metadata.FromOutgoingContext(ctx)
			return len(sent["x-shop-key"]) > 0
		}

		client, _ := etcdsim.New(t, 1).Client(onRequest(func(ctx context.Context, method string) {
			if hasKey(ctx) {
				t.Errorf("%s has the program's metadata", method)
			}
		}))

		var called sync.Map
		look := func(ctx context.Context, name string) {
			called.Store(name, true)
			if !hasKey(ctx) {
				t.Errorf("%s lacks the values of Run's context", name)
			}
		}

		// A consumer has callbacks, and skips its only event.
		source := consumer.Source{
			Group: tenure.NewGroup("orders", "billing"),
			Partitions: func(ctx context.Context) ([]string, error) {
				look(ctx, "Partitions")
				return []string{"0"}, nil
			},
		}

		stream := consumer.Poll(source, time.Second,
			func(ctx context.Context, _ string, after tenure.Position) (page consumer.Page[int], _ error) {
				look(ctx, "fetch")
				if after.SequenceNumber() < 0 {
					page.Events = []consumer.Event[int]{{Position: tenure.At(0)}}
				}

				return page, nil
			})

		handler := consumer.Each(func(ctx context.Context, _ consumer.Event[int]) error {
			look(ctx, "Each")
			return tenure.Permanent(errors.New("bad JSON"))
		})

		options := &consumer.Options{
			Logger: zap.NewNop(), Driver: &driver.Config{Clock: testkit.Clock()},
			Check: func(ctx context.Context) error {
				look(ctx, "Check")
				return nil
			},
			Lag: func(ctx context.Context, _ string, _ tenure.Position) (int64, error) {
				look(ctx, "Lag")
				return 0, nil
			},
		}

		c, err := consumer.New(client, stream, handler, options)
		require.NoError(t, err)

		// It joins, works and leaves.
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
		defer cancel()

		require.NoError(t, c.Run(metadata.AppendToOutgoingContext(ctx, "x-shop-key", "madeUp")))

		for _, name := range []string{"Partitions", "fetch", "Each", "Check", "Lag"} {
			_, found := called.Load(name)
			require.True(t, found, name)
		}
	})
}

// onRequest makes an etcd client call a function for each request and stream.
func onRequest(observe func(ctx context.Context, method string)) func(*clientv3.Config) {
	unary := func(
		ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
		options ...grpc.CallOption,
	) error {
		observe(ctx, method)
		return invoke(ctx, method, request, reply, conn, options...)
	}

	stream := func(
		ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer,
		options ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		observe(ctx, method)
		return open(ctx, desc, conn, method, options...)
	}

	return func(config *clientv3.Config) {
		config.DialOptions = append(config.DialOptions,
			grpc.WithChainUnaryInterceptor(unary), grpc.WithChainStreamInterceptor(stream))
	}
}
