// Package retry decides whether and when to try again. A handler gives an error its [Class] with the functions of
// package tenure, and the balancer reads it. A [Backoff] spaces the attempts.
package retry

import (
	"errors"
	"time"
)

// Class determines how an error is retried.
type Class int

// The classes of errors.
const (
	Counted   Class = iota // no class was set: retried, and counts as an attempt
	Transient              // retried, and does not count
	Permanent              // not retried
)

type classified struct {
	error

	class Class
	delay time.Duration
}

func (wrapper *classified) Unwrap() error { return wrapper.error }

// WithClass wraps err with a class and a retry delay. A delay of 0 selects the usual backoff. It returns nil if err
// is nil.
func WithClass(err error, class Class, delay time.Duration) error {
	if err == nil {
		return nil
	}

	return &classified{error: err, class: class, delay: max(delay, 0)}
}

// ClassOf returns the outermost class of an error.
func ClassOf(err error) (class Class, delay time.Duration) {
	if wrapper, ok := errors.AsType[*classified](err); ok {
		return wrapper.class, wrapper.delay
	}

	return Counted, 0
}
