package retry

import (
	"context"
	"errors"
	"slices"
)

// IsOnlyCancellation reports whether a function's result says no more than that ctx was canceled.
func IsOnlyCancellation(ctx context.Context, err error) bool {
	// The function may return the cause itself. It is not enough that both wrap the same error, such as io.EOF.
	cause := context.Cause(ctx)
	isCause := errors.Is(err, cause) && errors.Is(cause, err)
	if err == nil || isCause {
		return true
	}

	// errors.Is would also accept errors.Join(ctx.Err(), flush()), and the failure of the flush would be dropped.
	switch wrapper := err.(type) { //nolint:errorlint // errors.As would skip levels of the tree.
	case interface{ Unwrap() []error }:
		isOther := func(part error) bool { return !IsOnlyCancellation(ctx, part) }
		return !slices.ContainsFunc(wrapper.Unwrap(), isOther)
	case interface{ Unwrap() error }:
		if wrapped := wrapper.Unwrap(); wrapped != nil {
			return IsOnlyCancellation(ctx, wrapped)
		}
	}

	return errors.Is(err, ctx.Err())
}
