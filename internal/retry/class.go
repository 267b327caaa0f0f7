// Package retry decides whether and when to try again. A handler gives an error its [Class] with the functions of
// package tenure, and the balancer reads it. A [Backoff] spaces the attempts.
package retry

import "time"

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

// WithClassOf wraps err with the class and the delay of another error. An error that wraps both a cause and a remark
// needs it, because it would otherwise count as joined.
func WithClassOf(err, cause error) error {
	class, delay := ClassOf(cause)
	return WithClass(err, class, delay)
}

// ClassOf returns the outermost class of an error, and the delay that was requested with it.
//
// Joined errors are transient if any part is, with the longest delay, and permanent only if all are. So their order
// does not matter, and no event is skipped while a retry could still deliver a part of it.
func ClassOf(err error) (class Class, delay time.Duration) {
	switch wrapper := err.(type) { //nolint:errorlint // This walks the tree itself.
	case *classified:
		return wrapper.class, wrapper.delay
	case interface{ Unwrap() error }:
		return ClassOf(wrapper.Unwrap())
	case interface{ Unwrap() []error }:
		return classOfAll(wrapper.Unwrap())
	}

	return Counted, 0
}

func classOfAll(parts []error) (class Class, longest time.Duration) {
	var count [Permanent + 1]int
	for _, part := range parts {
		class, delay := ClassOf(part)
		count[class]++
		longest = max(longest, delay)
	}

	switch {
	case count[Transient] > 0:
		return Transient, longest
	case count[Permanent] > 0 && count[Counted] == 0:
		return Permanent, 0
	}

	return Counted, 0
}
