package serve

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/internal/testkit/etcdtest"
)

// BenchmarkLine measures the decoding of a checkpoint's line and the encoding of its response, without the store.
func BenchmarkLine(b *testing.B) {
	line := []byte(aCheckpointLine)
	b.ReportAllocs()
	for b.Loop() {
		id, _, ok := scanUpdate(line)
		require.True(b, ok)
		_ = response{ID: id, Result: empty{}}.line()
	}
}

// BenchmarkCheckpoints measures 64 checkpoints that a client sends together, until it has the responses. No request
// with checkpoints leaves the process, so etcd and the network do not count.
func BenchmarkCheckpoints(b *testing.B) {
	const partitions = 64
	const delay = 200 * time.Microsecond // as a fast etcd needs
	var revision, requests atomic.Int64
	revision.Store(1 << 40)
	answer := func(
		ctx context.Context, method string, request, response any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
		options ...grpc.CallOption,
	) error {
		txn, isTxn := request.(*pb.TxnRequest)
		into, _ := response.(*pb.TxnResponse)
		if !isTxn || !bytes.Contains(txn.GetSuccess()[0].GetRequestPut().GetKey(), []byte("/checkpoint/")) {
			return invoke(ctx, method, request, response, conn, options...)
		}
		requests.Add(1)
		<-time.After(delay)
		into.Header, into.Succeeded = &pb.ResponseHeader{Revision: revision.Add(1)}, true
		into.Responses = make([]*pb.ResponseOp, len(txn.GetSuccess()))
		return nil
	}
	client := etcdtest.Start(b).Client(b, func(config *clientv3.Config) {
		config.DialOptions = append(config.DialOptions, grpc.WithChainUnaryInterceptor(answer))
	})
	store, err := etcdstore.NewWithKeeper(client, nil, &etcdstore.Options{Logger: zap.NewNop()})
	require.NoError(b, err)
	ours, theirs := net.Pipe()
	served := make(chan struct{})
	go func() {
		defer close(served)
		New(store, Options{Logger: zap.NewNop()}).Serve(b.Context(), theirs, false)
	}()
	responses := make([]byte, 64<<10)
	send := func(lines []byte, count int) {
		_, err := ours.Write(lines)
		require.NoError(b, err)
		for count > 0 {
			n, err := ours.Read(responses)
			require.NoError(b, err)
			require.NotContains(b, string(responses[:n]), "error")
			count -= bytes.Count(responses[:n], []byte("\n"))
		}
	}
	send([]byte(`{"jsonrpc":"2.0","id":0,"method":"hello","params":{"protocol":1}}`+"\n"), 1)
	var checkpoints []byte
	for i := range partitions {
		at := fmt.Sprintf(`"fully_qualified_namespace":"example.servicebus.windows.net","eventhub_name":"orders",`+
			`"consumer_group":"$Default","partition_id":"%d"`, i)
		send(fmt.Appendf(nil, `{"jsonrpc":"2.0","id":1,"method":"claim_ownership","params":{`+
			`"ownerships":[{%s,"owner_id":"one"}]}}`+"\n", at), 1)
		checkpoints = fmt.Appendf(checkpoints, `{"jsonrpc":"2.0","id":%d,"method":"update_checkpoint","params":{`+
			`"checkpoint":{%s,"sequence_number":123456,"offset":"123456789"},"timeout_ms":10000}}`+"\n", i, at)
	}
	b.ReportAllocs()
	for b.Loop() {
		send(checkpoints, partitions)
	}
	b.ReportMetric(float64(requests.Load())/float64(b.N), "requests/op")
	b.ReportMetric(float64(b.Elapsed().Microseconds())/float64(b.N)/partitions, "µs/checkpoint")
	require.NoError(b, ours.Close())
	<-served
	require.NoError(b, store.Close(context.WithoutCancel(b.Context())))
}
