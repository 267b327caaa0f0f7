package blobapi

import (
	"errors"
	"fmt"
	"net/http"

	"github.com/tenure-go/tenure"
)

// Error is an error response.
type Error struct {
	Status  int
	Code    string // SDKs act on the status and the code
	Message string
}

func (e *Error) Error() string { return e.Message }

// Rejected returns the response to a lost claim or a rejected checkpoint. It is the only one that every SDK takes for a
// lost claim, and no SDK retries it.
func Rejected(format string, values ...any) *Error {
	return &Error{http.StatusPreconditionFailed, "ConditionNotMet", fmt.Sprintf(format, values...)}
}

// NotFound returns the response to a read of a blob that does not exist.
func NotFound() *Error {
	return &Error{http.StatusNotFound, "BlobNotFound", "the blob does not exist"}
}

// Unsupported returns the response to a valid request that the server cannot serve.
func Unsupported(format string, values ...any) *Error {
	return invalid("UnsupportedOperation", format, values...)
}

func invalid(code, format string, values ...any) *Error {
	return &Error{http.StatusBadRequest, code, fmt.Sprintf(format, values...)}
}

func unauthenticated(format string, values ...any) *Error {
	return &Error{http.StatusForbidden, "AuthenticationFailed", fmt.Sprintf(format, values...)}
}

// ErrorOf returns the response for an error of this package or of the store.
func ErrorOf(err error) *Error {
	if known, ok := errors.AsType[*Error](err); ok {
		return known
	}
	switch {
	case errors.Is(err, tenure.ErrOwnershipLost), errors.Is(err, tenure.ErrCheckpointConflict):
		return Rejected("%v", err)
	case errors.Is(err, tenure.ErrInvalidArgument):
		return invalid("InvalidInput", "%v", err)
	case errors.Is(err, tenure.ErrPermissionDenied), errors.Is(err, tenure.ErrUnsupported):
		return &Error{http.StatusForbidden, "AuthorizationFailure", err.Error()}
	case errors.Is(err, tenure.ErrCorruptRecord):
		return &Error{http.StatusConflict, "CorruptRecord", err.Error()}
	}
	return &Error{http.StatusServiceUnavailable, "ServerBusy", err.Error()}
}
