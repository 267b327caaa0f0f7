// Package retry decides whether and when to try again. A [Class] is the mark that a handler puts on an error: package
// tenure sets it, and the balancer reads it. A [Backoff] spaces the attempts.
package retry

import (
	"errors"
	"time"
)

// Class determines how an error is retried.
type Class int

// The classes of errors.
const (
	Counted   Class = iota // not marked: retried, and counts as an attempt
	Transient              // retried, and does not count
	Permanent              // not retried
)

type classified struct {
	error

	class Class
	delay time.Duration
}

func (m *classified) Unwrap() error { return m.error }

// WithClass wraps err with a class and a retry delay. A delay of 0 selects the usual backoff. Mark returns nil if err is
// nil.
func WithClass(err error, class Class, delay time.Duration) error {
	if err == nil {
		return nil
	}

	return &classified{err, class, max(delay, 0)}
}

// ClassOf returns the outermost mark of an error.
func ClassOf(err error) (class Class, delay time.Duration) {
	if m, ok := errors.AsType[*classified](err); ok {
		return m.class, m.delay
	}

	return Counted, 0
}
