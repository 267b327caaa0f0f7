package compare_test

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/etcdstore/sdkadapter"
)

// Each test in this file measures a hot path or a delay that users notice, and prints a line of figures, for which
// lower must be better. "make bench-before" runs each test alternately with this build and a baseline. To add a
// test, write it here and list its figures in before.sh.

// commandToMeasure returns the path of the tenure binary under test.
func commandToMeasure(t *testing.T) string {
	t.Helper()
	path := os.Getenv("TENURE_COMMAND")
	if path == "" {
		t.Skip("run make bench-before")
	}
	return path
}

// cpuTimeOf returns the CPU time that a process has used.
func cpuTimeOf(t *testing.T, pid int) time.Duration {
	t.Helper()
	const ofProcess = 2 // see clock_getcpuclockid(3)
	var used unix.Timespec
	require.NoError(t, unix.ClockGettime(int32(^pid<<3|ofProcess), &used)) //nolint:gosec // Process ids are small.
	return time.Duration(used.Nano())
}

// TestRun_WorkerStartup measures how long tenure run takes to start 1,000 shells, compared with a fork and exec loop.
func TestRun_WorkerStartup(t *testing.T) {
	command := commandToMeasure(t)
	took := newEnvironmentWithProcess(t).runWorkers(t, command, 1000)[duration]
	fmt.Printf("FIGURES %.2f %.2f\n", took, took/forkWorkers(t, 1000)[duration])
}

// writeCheckpoint writes a checkpoint of the nth partition.
type writeCheckpoint func(n int, sequenceNumber int64) error

// startStore returns a function that writes checkpoints for the given number of partitions. It uses the Event Hubs
// SDK's interface, which is stable across commits.
func startStore(t *testing.T, etcd *clientv3.Client, partitions int) writeCheckpoint {
	t.Helper()
	write, _ := startListedStore(t, etcd, partitions)
	return write
}

// startListedStore also returns a function that lists the partitions' owners.
func startListedStore(t *testing.T, etcd *clientv3.Client, partitions int) (write writeCheckpoint, list func()) {
	t.Helper()
	const namespace, hub, group = "bench.example", "paths", "bench"
	opened, err := etcdstore.NewCheckpointStore(t.Context(), etcd, nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, opened.Close(context.WithoutCancel(t.Context()))) })
	store := sdkadapter.New(opened)
	claims := make([]azeventhubs.Ownership, partitions)
	for i := range claims {
		claims[i] = azeventhubs.Ownership{
			FullyQualifiedNamespace: namespace, EventHubName: hub, ConsumerGroup: group, PartitionID: strconv.Itoa(i),
			OwnerID: "consumer",
		}
	}
	won, err := store.ClaimOwnership(t.Context(), claims, nil)
	require.NoError(t, err)
	require.Len(t, won, partitions)
	offset := "123456789"
	write = func(n int, sequenceNumber int64) error {
		return store.SetCheckpoint(t.Context(), azeventhubs.Checkpoint{
			FullyQualifiedNamespace: namespace, EventHubName: hub, ConsumerGroup: group, PartitionID: claims[n].PartitionID,
			SequenceNumber: &sequenceNumber, Offset: &offset,
		}, nil)
	}
	return write, func() {
		listed, err := store.ListOwnership(t.Context(), namespace, hub, group, nil)
		require.NoError(t, err)
		require.Len(t, listed, partitions)
	}
}

// timeWrites runs concurrent callers that each make the given number of sequential writes, and returns the elapsed time
// per write.
func timeWrites(t *testing.T, callers, times int, write writeCheckpoint) time.Duration {
	t.Helper()
	began := time.Now()
	var running errgroup.Group
	for caller := range callers {
		running.Go(func() error {
			for n := range times {
				if err := write(caller, int64(n)); err != nil {
					return err
				}
			}
			return nil
		})
	}
	require.NoError(t, running.Wait())
	return time.Since(began) / time.Duration(callers*times)
}

// TestStore_CheckpointsOfOneCaller compares a checkpoint with a bare transaction that has the same two compares and
// put. It prints the checkpoint's extra CPU time, measured with writes answered in-process, and the ratio of their
// latencies against etcd.
func TestStore_CheckpointsOfOneCaller(t *testing.T) {
	commandToMeasure(t) // skips the test unless builds are compared
	var answers atomic.Bool
	etcd, err := clientv3.New(clientv3.Config{
		Endpoints:   newApart(t).endpoints,
		DialOptions: []grpc.DialOption{grpc.WithChainUnaryInterceptor(answerWrites(&answers))},
	})
	require.NoError(t, err)
	t.Cleanup(func() { _ = etcd.Close() })
	checkpoint := startStore(t, etcd, 1)
	const key, turns = "/peer/chained", 20
	fence, last := clientv3.Compare(clientv3.ModRevision("/peer/fence"), "=", 0), int64(0)
	bare := func(int, int64) error {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		done, err := etcd.Txn(ctx).If(fence, clientv3.Compare(clientv3.ModRevision(key), "=", last)).
			Then(clientv3.OpPut(key, checkpointValue)).Commit()
		if err == nil {
			last = done.Header.Revision
		}
		return err //nolint:wrapcheck // It only fails the test.
	}
	var took, tookBare time.Duration
	for range turns {
		const times = 250
		took += timeWrites(t, 1, times, checkpoint)
		tookBare += timeWrites(t, 1, times, bare)
	}
	answers.Store(true)
	const times = 5000
	cpuTime := func(write writeCheckpoint) time.Duration {
		before := cpuTimeOf(t, os.Getpid())
		timeWrites(t, 1, times, write)
		return cpuTimeOf(t, os.Getpid()) - before
	}
	var more time.Duration
	for range turns {
		more += cpuTime(checkpoint) - cpuTime(bare)
	}
	fmt.Printf("FIGURES %.2f %.3f\n", more.Seconds()*1e6/turns/times, took.Seconds()/tookBare.Seconds())
}

// answerWrites returns an interceptor that, while answers is true, responds to transactions that start with a put
// instead of sending them to etcd.
func answerWrites(answers *atomic.Bool) grpc.UnaryClientInterceptor {
	var revision atomic.Int64
	revision.Store(1 << 40) // more than etcd has
	return func(
		ctx context.Context, method string, request, response any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
		options ...grpc.CallOption,
	) error {
		txn, _ := request.(*pb.TxnRequest)
		into, isTxn := response.(*pb.TxnResponse)
		if !answers.Load() || !isTxn || len(txn.GetSuccess()) == 0 || txn.GetSuccess()[0].GetRequestPut() == nil {
			return invoke(ctx, method, request, response, conn, options...)
		}
		into.Header, into.Succeeded = &pb.ResponseHeader{Revision: revision.Add(1)}, true
		into.Responses = make([]*pb.ResponseOp, len(txn.GetSuccess()))
		return nil
	}
}

// TestStore_CheckpointsOfOnePartition measures the CPU time and wall time per checkpoint when 64 callers write to the
// same partition.
func TestStore_CheckpointsOfOnePartition(t *testing.T) {
	commandToMeasure(t) // as above
	checkpoint := startStore(t, newApart(t).client, 1)
	const callers, times = 64, 1000
	before := cpuTimeOf(t, os.Getpid())
	took := timeWrites(t, callers, times, func(_ int, n int64) error { return checkpoint(0, n) })
	used := cpuTimeOf(t, os.Getpid()) - before
	fmt.Printf("FIGURES %.2f %.2f\n", used.Seconds()*1e6/callers/times, took.Seconds()*1e6)
}

// TestStore_CheckpointsOfManyCallers measures the CPU time and wall time per checkpoint when 1,024 callers write to a
// partition each.
func TestStore_CheckpointsOfManyCallers(t *testing.T) {
	commandToMeasure(t) // as above
	const callers, times = 1024, 100
	checkpoint := startStore(t, newApart(t).client, callers)

	before := cpuTimeOf(t, os.Getpid())
	took := timeWrites(t, callers, times, checkpoint)
	used := cpuTimeOf(t, os.Getpid()) - before

	fmt.Printf("FIGURES %.2f %.2f\n", used.Seconds()*1e6/callers/times, took.Seconds()*1e6)
}

// TestStore_ListOwnership measures the CPU time and wall time to list the owners of 1,024 partitions, which every SDK
// Processor does in each round.
func TestStore_ListOwnership(t *testing.T) {
	commandToMeasure(t) // as above
	const partitions, times = 1024, 200
	_, list := startListedStore(t, newApart(t).client, partitions)
	began, before := time.Now(), cpuTimeOf(t, os.Getpid())
	for range times {
		list()
	}
	used := cpuTimeOf(t, os.Getpid()) - before
	fmt.Printf("FIGURES %.2f %.2f\n", used.Seconds()*1e3/times, time.Since(began).Seconds()*1e3/times)
}
