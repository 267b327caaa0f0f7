package balancer

import (
	"context"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure/internal/memberctx"
)

// callbackGrace is how long a callback has to return after its context was canceled.
const callbackGrace = time.Second

// callback calls a function of the program that is not a handler, such as the source, and returns a panic as an error.
// The function gets ctx. If it ignores that, callback keeps waiting while the member runs, so that such calls do not
// pile up. A member that is leaving waits only for callbackGrace.
func callback[T any](ctx context.Context, e *env, name string, f func() (T, error)) (T, error) {
	defer e.timeCall(memberctx.Timed{Purpose: name, Began: time.Now()}, "", func(time.Duration) {})()
	var result, zero T
	err, returned := errGoexit, make(chan struct{})
	go func() { // Member.Run does not wait for callbacks that never return.
		defer close(returned)
		err = guard(name, func() (err error) {
			result, err = f()
			return err
		})
	}()
	if !e.awaitCallback(ctx, name, returned) {
		return zero, fmt.Errorf("%s has not returned: %w", name, context.Cause(ctx))
	}
	return result, err
}

// awaitCallback reports whether a callback returns within callbackGrace after ctx is canceled and the member leaves.
func (e *env) awaitCallback(ctx context.Context, name string, returned <-chan struct{}) bool {
	for _, canceled := range [...]<-chan struct{}{ctx.Done(), e.ending.Done()} {
		select {
		case <-returned:
			return true
		case <-canceled:
		}
	}
	select {
	case <-returned:
		return true
	case <-time.After(callbackGrace):
		e.log.Error("callback has not returned after its context was canceled", zap.String("call", name))
		return false
	}
}
