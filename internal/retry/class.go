// Package retry has the marks with which a handler says whether to retry an error. Package tenure sets them, and
// packages consumer and job read them.
package retry

import (
	"errors"
	"time"
)

// Class is what an error says about a retry.
type Class int

// The classes of errors.
const (
	Counted   Class = iota // not marked: retried, and counts as an attempt
	Transient              // retried, and does not count
	Permanent              // not retried
)

type marked struct {
	error

	class Class
	delay time.Duration
}

func (m *marked) Unwrap() error { return m.error }

// Mark returns err with a class and the delay before the retry, or 0 for the usual backoff. It returns nil for nil.
func Mark(err error, class Class, delay time.Duration) error {
	if err == nil {
		return nil
	}
	return &marked{err, class, max(delay, 0)}
}

// ClassOf returns the outermost mark of an error.
func ClassOf(err error) (class Class, delay time.Duration) {
	if m, ok := errors.AsType[*marked](err); ok {
		return m.class, m.delay
	}
	return Counted, 0
}
