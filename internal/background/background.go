// Package background runs goroutines that the caller can stop and wait for.
package background

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure/internal/retry"
)

// Start runs work in a goroutine. stop cancels the context of work and waits until work has returned. It can be
// called more than once.
func Start(ctx context.Context, work func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var working sync.WaitGroup
	working.Go(func() { work(ctx) })
	return func() {
		cancel()
		working.Wait()
	}
}

// Pause sleeps for d or until ctx is canceled. It reports whether ctx is still active.
func Pause(ctx context.Context, d time.Duration) bool {
	return retry.Sleep(ctx, d) == nil && ctx.Err() == nil
}

var errPanic = errors.New("an internal error, which is in the log")

// Contain calls work and turns a panic into an error. Servers use it in every goroutine that serves a request, so that
// one request cannot crash the process. net/http does the same for its handlers.
func Contain(log *zap.Logger, work func() error) (err error) {
	defer func() {
		if reason := recover(); reason != nil {
			log.Error("a request has failed because of a defect", zap.String("panic", fmt.Sprint(reason)), zap.Stack("stack"))
			err = errPanic
		}
	}()

	return work()
}
