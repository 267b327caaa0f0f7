package retry

import (
	"context"
	"errors"
	"slices"
)

// IsOnly reports whether a function's result says no more than the targets do: it is nil, or each of its parts matches
// one of them. [errors.Is] would also accept errors.Join(target, flush()), and the failure of the flush would be lost.
func IsOnly(err error, targets ...error) bool {
	// A target may have parts itself. It is not enough that both wrap the same error, such as io.EOF.
	isSame := func(target error) bool { return errors.Is(err, target) && errors.Is(target, err) }
	if err == nil || slices.ContainsFunc(targets, isSame) {
		return true
	}

	switch wrapper := err.(type) { //nolint:errorlint // errors.As would skip levels of the tree.
	case interface{ Unwrap() []error }:
		isOther := func(part error) bool { return !IsOnly(part, targets...) }
		return !slices.ContainsFunc(wrapper.Unwrap(), isOther)
	case interface{ Unwrap() error }:
		if wrapped := wrapper.Unwrap(); wrapped != nil {
			return IsOnly(wrapped, targets...)
		}
	}

	return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
}

// IsOnlyCancellation reports whether a function's result says no more than that ctx was canceled.
func IsOnlyCancellation(ctx context.Context, err error) bool {
	return IsOnly(err, ctx.Err(), context.Cause(ctx))
}
