// Package authfail makes a process unhealthy if a server refuses it for five minutes. A refusal is a response about a
// certificate, a password, a key or a permission, which an operator must correct. A server that cannot be reached does
// not count.
//
// A process has a [Log] in its context. Clients report to it when a server refuses or accepts them, with an error that
// says what is wrong and what to do:
//
//	authfail.Of(ctx).Refused("reading Event Hubs", err)
//	authfail.Of(ctx).Accepted("reading Event Hubs")
//
// Health checks call [Log.Err].
package authfail

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"
)

// Limit is the time between the first and the latest of consecutive refusals after which a process is unhealthy. It
// allows for a password that changes in one place some minutes before the other.
const Limit = 5 * time.Minute

// Log records refusals. The zero value is ready for use. Its methods are safe for concurrent use.
type Log struct {
	mu       sync.Mutex
	refusals map[string]refusals
}

// refusals are consecutive refusals of one operation.
type refusals struct {
	first, latest time.Time
	latestErr     error
}

// Refused records that a server refused an operation, such as "reading Event Hubs". Call it for each refusal: Log
// measures the time up to the latest one.
func (l *Log) Refused(what string, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	r, ok := l.refusals[what]
	if !ok {
		r.first = now
	}
	r.latest, r.latestErr = now, err
	if l.refusals == nil {
		l.refusals = make(map[string]refusals)
	}
	l.refusals[what] = r
}

// Accepted records that a server accepted the operation. This ends the consecutive refusals.
func (l *Log) Accepted(what string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.refusals, what)
}

// Err returns an error with all operations that were refused for [Limit], or nil if there are none.
func (l *Log) Err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	var errs []error
	for _, what := range slices.Sorted(maps.Keys(l.refusals)) {
		if r := l.refusals[what]; r.latest.Sub(r.first) >= Limit {
			errs = append(errs, fmt.Errorf("%s has been refused since %s: %w", what, r.first.Format(time.RFC3339), r.latestErr))
		}
	}
	return errors.Join(errs...)
}

type key struct{}

// With returns a context that carries a log.
func With(ctx context.Context, l *Log) context.Context { return context.WithValue(ctx, key{}, l) }

// Of returns the log of a context. If the context has none, Of returns a new one.
func Of(ctx context.Context) *Log {
	if l, ok := ctx.Value(key{}).(*Log); ok {
		return l
	}
	return new(Log)
}
