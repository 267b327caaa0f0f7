package balancer

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
)

// This file has the steps that the tests of several subjects share.

var errBroken = errors.New("broken")

// brokenHandler fails immediately.
func brokenHandler(context.Context, *Partition) error { return errBroken }

func withoutLog(o *Options) { o.Logger = zap.NewNop() }

func stallAfter(limit time.Duration) func(*Options) {
	return func(o *Options) { o.StallLimit = limit }
}

// captureLog returns an option, and the entries that members with that option log at the given level or above.
func captureLog(level zapcore.Level) (func(*Options), *observer.ObservedLogs) {
	core, entries := observer.New(level)
	return func(o *Options) { o.Logger = zap.New(core) }, entries
}

// beforeEachRequest makes a client call inspect before it sends a unary request. An error fails the request instead.
func beforeEachRequest(inspect func(request any) error) func(*clientv3.Config) {
	intercept := func(
		ctx context.Context, method string, request, response any, conn *grpc.ClientConn, send grpc.UnaryInvoker,
		options ...grpc.CallOption,
	) error {
		if err := inspect(request); err != nil {
			return err
		}

		return send(ctx, method, request, response, conn, options...)
	}

	return func(cfg *clientv3.Config) {
		cfg.DialOptions = append(cfg.DialOptions, grpc.WithChainUnaryInterceptor(intercept))
	}
}

// afterEachRequest makes a client call inspect with a unary request, before it returns the response.
func afterEachRequest(inspect func(request any)) func(*clientv3.Config) {
	intercept := func(
		ctx context.Context, method string, request, response any, conn *grpc.ClientConn, send grpc.UnaryInvoker,
		options ...grpc.CallOption,
	) error {
		defer inspect(request)
		return send(ctx, method, request, response, conn, options...)
	}

	return func(cfg *clientv3.Config) {
		cfg.DialOptions = append(cfg.DialOptions, grpc.WithChainUnaryInterceptor(intercept))
	}
}

// pinTo pins a partition to a member, as an operator does.
func (f *fleet) pinTo(owner, partition string) {
	f.t.Helper()
	f.put("control", "pin/"+partition, `{"owner_id":"`+owner+`"}`)
}

// resetToEvent3 resets the checkpoint of partition 0, as an operator does while it has an owner. The owner loses the
// partition.
func (f *fleet) resetToEvent3() {
	f.t.Helper()
	reset := []tenure.Checkpoint{{Group: f.group, PartitionID: "0", Position: tenure.At(3)}}
	options := &groups.RewriteOptions{TakeAway: true}
	require.NoError(f.t, f.observer.RewriteCheckpoints(soon(f.t), f.mirror.Snapshot(), reset, options))
}

// existingRecord reads a record from etcd, and requires that it exists.
func (f *fleet) existingRecord(kind, name string) *mvccpb.KeyValue {
	f.t.Helper()
	found := f.findRecord(kind, name)
	require.NotNil(f.t, found, "the record %s/%s", kind, name)

	return found
}

// awaitPartitionOwner waits until a partition has the given owner.
func (f *fleet) awaitPartitionOwner(partition, owner string) {
	f.t.Helper()
	f.await(owner+" owns partition "+partition, func(s *groups.Snapshot) bool {
		return s.Ownerships.Get(partition).OwnerID == owner
	})
}

// pollUntil waits for a condition that no signal announces. Unlike require.Eventually, it calls isMet on the test's
// goroutine, so isMet may fail the test.
func (f *fleet) pollUntil(what string, isMet func() bool) {
	f.t.Helper()
	deadline := time.Now().Add(testTimeout)
	for !isMet() {
		require.True(f.t, time.Now().Before(deadline), "timed out after %v: %s", testTimeout, what)
		<-time.After(10 * time.Millisecond)
	}
}

// sortedPartitionsOf returns the partitions of an owner.
func sortedPartitionsOf(s *groups.Snapshot, owner string) []string {
	return slices.DeleteFunc(slices.Sorted(s.Ownerships.IDs()), func(id string) bool {
		return s.Ownerships.Get(id).OwnerID != owner
	})
}
