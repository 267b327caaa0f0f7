package etcdauth

import (
	"context"
	"fmt"
	"iter"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"

	"github.com/tenure-go/tenure/internal/backoff"
	"github.com/tenure-go/tenure/internal/etcderr"
)

const (
	// MaxWatchDuration is how long a caller of [Watch] may keep one watch. It bounds the number of streams.
	MaxWatchDuration = 11 * time.Minute

	// streamPeriod is how long a stream gets new watches. Its token is then at most TokenReuse older.
	streamPeriod = 2 * time.Minute

	// streamNames is enough for the streams of all periods that can still have a watch.
	streamNames = int64(MaxWatchDuration/streamPeriod) + 2

	// creationGrace is how long a canceled watch waits for etcd to confirm it. etcd's client closes a stream when its last
	// watch ends, but not if that watch was canceled before it was confirmed.
	creationGrace = 200 * time.Millisecond
)

// Watch returns the responses of a watch that requires a leader. They end when ctx is canceled or the watch fails.
// options must include the start revision.
//
// The watches of a client share one gRPC stream. With a password they cannot, because etcd checks the token that the
// stream was opened with whenever a watch starts, and tokens expire. Then the watches that start in the same period
// share a stream, and a watch whose token is rejected anyway moves to another one.
func Watch(
	ctx context.Context, client *clientv3.Client, key string, options ...clientv3.OpOption,
) iter.Seq[clientv3.WatchResponse] {
	return func(yield func(clientv3.WatchResponse) bool) {
		pause := backoff.New(10*time.Millisecond, time.Second)
		for attempt := 0; ctx.Err() == nil; attempt++ {
			if !watchOn(streamFor(ctx, client, attempt), client, key, options, yield) || pause.Wait(ctx) != nil {
				return
			}
		}
	}
}

// streamFor returns a context that selects a stream: etcd's client has one for each distinct outgoing metadata.
func streamFor(ctx context.Context, client *clientv3.Client, attempt int) context.Context {
	ctx = clientv3.WithRequireLeader(ctx)
	if !HasPassword(client) {
		return ctx
	}
	period := time.Now().UnixNano() / int64(streamPeriod)
	return metadata.AppendToOutgoingContext(ctx, "tenure", fmt.Sprint(period%streamNames, ".", attempt))
}

// watchOn runs one watch. It reports whether etcd rejected the stream's token before the first response.
func watchOn(
	ctx context.Context, client *clientv3.Client, key string, options []clientv3.OpOption,
	yield func(clientv3.WatchResponse) bool,
) (rejected bool) {
	watching, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	stop := context.AfterFunc(ctx, func() { time.AfterFunc(creationGrace, cancel) })
	responses := client.Watch(watching, key, options...)
	stop()
	defer context.AfterFunc(ctx, cancel)()
	first := true
	for response := range responses {
		if first && HasPassword(client) && etcderr.TokenRefused(response.Err()) {
			return true
		}
		if first = false; !yield(response) {
			break
		}
	}
	return false
}
