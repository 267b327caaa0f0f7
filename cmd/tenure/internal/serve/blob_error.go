package serve

import (
	"errors"
	"fmt"
	"net/http"

	"github.com/tenure-go/tenure"
)

// blobError is an error response of the Blob storage API.
type blobError struct {
	Status  int
	Code    string // SDKs act on the status and the code
	Message string
}

func (e *blobError) Error() string { return e.Message }

func blobErrorf(status int, code, format string, values ...any) *blobError {
	return &blobError{Status: status, Code: code, Message: fmt.Sprintf(format, values...)}
}

// blobRejected returns the response to a lost claim or a rejected checkpoint. It is the only one that every SDK takes
// for a lost claim, and no SDK retries it. After 404 they would write a rejected checkpoint again, and so after 5xx.
func blobRejected(format string, values ...any) *blobError {
	return blobErrorf(http.StatusPreconditionFailed, "ConditionNotMet", format, values...)
}

// blobNotFound returns the response to a read of a blob that does not exist.
func blobNotFound() *blobError {
	return blobErrorf(http.StatusNotFound, "BlobNotFound", "the blob does not exist")
}

// blobUnsupported returns the response to a valid request that the server cannot serve.
func blobUnsupported(format string, values ...any) *blobError {
	return blobInvalid("UnsupportedOperation", format, values...)
}

func blobInvalid(code, format string, values ...any) *blobError {
	return blobErrorf(http.StatusBadRequest, code, format, values...)
}

func blobUnauthenticated(format string, values ...any) *blobError {
	return blobErrorf(http.StatusForbidden, "AuthenticationFailed", format, values...)
}

// blobErrorOf returns the response for an error of a request or of the store.
func blobErrorOf(err error) *blobError {
	if known, ok := errors.AsType[*blobError](err); ok {
		return known
	}

	switch {
	case errors.Is(err, tenure.ErrOwnershipLost), errors.Is(err, tenure.ErrCheckpointConflict):
		return blobRejected("%v", err)
	case errors.Is(err, tenure.ErrInvalidArgument):
		return blobInvalid("InvalidInput", "%v", err)
	case errors.Is(err, tenure.ErrPermissionDenied), errors.Is(err, tenure.ErrUnsupported):
		return blobErrorf(http.StatusForbidden, "AuthorizationFailure", "%v", err)
	case errors.Is(err, tenure.ErrLaterFormat):
		return blobErrorf(http.StatusConflict, "LaterFormat", "%v", err)
	case errors.Is(err, tenure.ErrCorruptRecord):
		return blobErrorf(http.StatusConflict, "CorruptRecord", "%v", err)
	}

	return blobErrorf(http.StatusServiceUnavailable, "ServerBusy", "%v", err)
}
