package etcdrpc

import (
	"context"
	"fmt"
	"iter"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"

	"github.com/tenure-go/tenure/internal/retry"
)

const (
	// MaxWatchDuration is how long a caller of [Watch] may keep one watch. It bounds the number of watch streams.
	MaxWatchDuration = 11 * time.Minute

	// streamPeriod is how long a watch stream accepts new watches. Its token may be up to TokenReuse older than that.
	streamPeriod = 2 * time.Minute

	// streamNames is enough names for the watch streams of all periods that can still have a watch.
	streamNames = int64(MaxWatchDuration/streamPeriod) + 2

	// creationTimeout is how long a canceled watch waits for etcd to confirm its creation. etcd's client closes a watch
	// stream when its last watch ends, but not if that watch was canceled before it was confirmed.
	creationTimeout = 200 * time.Millisecond
)

// Watch iterates over the responses of a watch that requires a leader, until ctx is canceled or the watch fails.
// options must include the start revision, or else ask for the response that confirms the watch.
//
// A client's watches normally share one gRPC stream. With a password they cannot, because whenever a watch starts, etcd
// checks the token that the gRPC stream was opened with, and tokens expire. Instead, watches that start in the same
// period share a gRPC stream, and a watch whose token is still rejected moves to another.
func Watch(
	ctx context.Context, client *clientv3.Client, key string, options ...clientv3.OpOption,
) iter.Seq[clientv3.WatchResponse] {
	return func(yield func(clientv3.WatchResponse) bool) {
		backoff := retry.NewBackoff(10*time.Millisecond, time.Second)
		for attempt := 0; ctx.Err() == nil; attempt++ {
			rejected := watchOn(streamFor(ctx, client, attempt), client, key, options, yield)
			if !rejected || backoff.Wait(ctx) != nil {
				return
			}
		}
	}
}

// streamFor returns a context that selects a watch stream: etcd's client keeps one per distinct outgoing metadata.
func streamFor(ctx context.Context, client *clientv3.Client, attempt int) context.Context {
	ctx = RequireLeader(ctx)
	if !HasPassword(client) {
		return ctx
	}

	period := time.Now().UnixNano() / int64(streamPeriod)
	return metadata.AppendToOutgoingContext(ctx, "tenure", fmt.Sprint(period%streamNames, ".", attempt))
}

// watchOn runs one watch. It reports whether etcd rejected the watch stream's token in the first response.
func watchOn(
	ctx context.Context, client *clientv3.Client, key string, options []clientv3.OpOption,
	yield func(clientv3.WatchResponse) bool,
) (rejected bool) {
	// client.Watch blocks until etcd has confirmed the watch. If ctx canceled it before that, the client would leave
	// the watch stream open. So during this call, the cancellation is delayed by creationTimeout.
	watching, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()

	stopDelayedCancel := context.AfterFunc(ctx, func() { time.AfterFunc(creationTimeout, cancel) })
	responses := client.Watch(watching, key, options...)
	stopDelayedCancel()

	// From now on, it takes effect immediately.
	stopCancel := context.AfterFunc(ctx, cancel)
	defer stopCancel()

	first := true
	for response := range responses {
		// Only a watch that has yielded nothing can be repeated from its start revision.
		mayRepeat := first && HasPassword(client)
		if mayRepeat && TokenRefused(response.Err()) {
			return true
		}

		first = false
		if !yield(response) {
			break
		}
	}

	return false
}
