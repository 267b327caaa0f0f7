package etcdrpc

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/tenure-go/tenure"
)

// Messages that the server sends with code Unknown because its table of gRPC errors lacks them, and gRPC's own
// messages.
const (
	textNotPrimary       = "not a primary lessor"
	textProposalDropped  = "raft proposal dropped"
	textSendTooLarge     = "trying to send message larger than max"
	textReceivedTooLarge = "grpc: received message larger than max"
	textConnClosing      = "grpc: the client connection is closing"
	textHTTPTooLarge     = "unexpected HTTP status code received from server: 413"
)

// Classify wraps err with the matching sentinel error of package tenure, if any. A timeout counts as
// [tenure.ErrUnreachable], and so does the response of a proxy. The error of a canceled request is returned unchanged.
func Classify(err error) error {
	sentinel := sentinelOf(err)
	if sentinel == nil {
		return err
	}

	return fmt.Errorf("%w: %w", sentinel, err)
}

// sentinelOf returns the sentinel to wrap err with, or nil if none matches or err is already classified.
func sentinelOf(err error) error {
	if err == nil || IsClassified(err) {
		return nil
	}

	if isFromPath(err) {
		return tenure.ErrUnreachable
	}

	code, text := describe(err)
	switch {
	case is(text, rpctypes.ErrGRPCLeaseNotFound):
		return tenure.ErrLeaseGone
	case is(text, rpctypes.ErrGRPCNoSpace):
		return tenure.ErrNoSpace
	case code == codes.PermissionDenied, code == codes.Unauthenticated,
		is(text, rpctypes.ErrGRPCAuthFailed, rpctypes.ErrGRPCUserEmpty, rpctypes.ErrGRPCUserNotFound,
			rpctypes.ErrGRPCAuthOldRevision):
		return tenure.ErrPermissionDenied
	case text == textNotPrimary, text == textProposalDropped,
		is(text, rpctypes.ErrGRPCNoLeader, rpctypes.ErrGRPCNotLeader, rpctypes.ErrGRPCLeaderChanged,
			rpctypes.ErrGRPCUnhealthy,
			// An etcd node responded, but could not reach a quorum in time.
			rpctypes.ErrGRPCTimeout, rpctypes.ErrGRPCTimeoutDueToLeaderFail,
			rpctypes.ErrGRPCTimeoutDueToConnectionLost, rpctypes.ErrGRPCTimeoutWaitAppliedIndex):
		return tenure.ErrNoLeader
	case code == codes.Unavailable, code == codes.DeadlineExceeded, code == codes.Internal,
		errors.Is(err, io.EOF), errors.Is(err, clientv3.ErrNoAvailableEndpoints):
		return tenure.ErrUnreachable
	}

	return nil
}

// isFromPath reports whether err comes from something between the client and etcd, such as a proxy, and may pass.
//
// Its code proves nothing about etcd. A proxy that has not loaded its routes or policies yet responds with HTTP's 404
// or 403, which gRPC reports as Unimplemented or PermissionDenied. Other proxies send those codes themselves.
func isFromPath(err error) bool {
	received, isStatus := status.FromError(err)
	return isStatus && received.Code() != codes.Canceled && !IsFromEtcd(err) && !TooLarge(err)
}

// OtherCluster returns the error that replaces a response from another cluster than the client's. To etcd's client and
// to [Classify], it is a lost connection.
func OtherCluster(id, expected uint64) error {
	return status.Errorf(codes.Unavailable, "%s: its ID is %x, expected %x", textOtherCluster, id, expected)
}

// Pinned is implemented by the Lease of a client that refuses the responses of other clusters, as those of package
// connect do.
type Pinned interface {
	// IsStranded reports whether only clusters respond that the client does not follow.
	IsStranded() bool
}

const textOtherCluster = "another etcd cluster has responded"

func isOtherCluster(err error) bool {
	_, text := describe(err)
	return strings.HasPrefix(text, textOtherCluster)
}

// IsFromEtcd reports whether err is a response of etcd itself. Nearly all of its messages begin with the name of one of
// its packages.
func IsFromEtcd(err error) bool {
	if err == nil {
		return false
	}

	_, text := describe(err)
	source, _, _ := strings.Cut(text, ": ")

	return slices.Contains([]string{"etcdserver", "auth", "mvcc", textNotPrimary, textProposalDropped}, source)
}

// IsClassified reports whether err already wraps one of the sentinels that [Classify] adds.
func IsClassified(err error) bool {
	sentinels := []error{
		tenure.ErrNoLeader, tenure.ErrUnreachable, tenure.ErrNoSpace, tenure.ErrPermissionDenied, tenure.ErrLeaseGone,
	}

	return slices.ContainsFunc(sentinels, func(sentinel error) bool { return errors.Is(err, sentinel) })
}

// IsTransient reports whether the same request may succeed later: the cluster has lost or changed its leader, or is
// unreachable, out of space or overloaded; the attempt timed out; or the client's token has expired. A wrong password
// is also transient: it was valid when the client was created, and a rotation may reach etcd and the program at
// different times. [context.Canceled] is not transient, because the caller canceled. If a request has no per-attempt
// timeout, check the caller's context first: IsTransient cannot distinguish the caller's deadline from an attempt's.
func IsTransient(err error) bool {
	if err == nil {
		return false
	}

	code, text := describe(err)
	if is(text, rpctypes.ErrGRPCInvalidAuthToken, rpctypes.ErrGRPCAuthOldRevision, rpctypes.ErrGRPCAuthFailed,
		rpctypes.ErrGRPCRequestTooManyRequests,
		// This etcd node is a learner or is starting. The next attempt may reach another.
		rpctypes.ErrGRPCNotSupportedForLearner, rpctypes.ErrGRPCNotCapable) {
		return true
	}

	if code == codes.Canceled {
		// A stopping server cancels its gRPC streams. If the caller canceled or the client is closed, the error is
		// permanent.
		return !errors.Is(err, context.Canceled) && text != textConnClosing
	}

	err = Classify(err)
	return errors.Is(err, tenure.ErrNoLeader) || errors.Is(err, tenure.ErrUnreachable) || errors.Is(err, tenure.ErrNoSpace)
}

// isRejectedByNode reports whether a node has no leader, or is a former leader with a stalled disk. Another node may
// serve the request. Timeouts do not count, because an overloaded cluster responds with those.
func isRejectedByNode(err error) bool {
	if err == nil {
		return false
	}

	_, text := describe(err)
	return text == textNotPrimary || is(text, rpctypes.ErrGRPCNoLeader)
}

// PasswordRefused reports whether etcd rejected the user name or password.
func PasswordRefused(err error) bool {
	if err == nil {
		return false
	}

	_, text := describe(err)
	return is(text, rpctypes.ErrGRPCAuthFailed)
}

// TokenRefused reports whether etcd rejected the token of a request or gRPC stream, after which the client
// authenticates again. err can also be a watch's cancel reason.
func TokenRefused(err error) bool {
	if err == nil {
		return false
	}

	// A cancel reason is a whole gRPC error as text: "rpc error: code = ... desc = <message>".
	_, text := describe(err)
	_, reason, _ := strings.Cut(text, "desc = ")

	known := []error{rpctypes.ErrGRPCInvalidAuthToken, rpctypes.ErrGRPCAuthOldRevision, rpctypes.ErrGRPCUserEmpty}
	return is(text, known...) || is(reason, known...)
}

// NotApplied reports whether a write that failed with err has had no effect and never will. False means that the
// outcome is unknown. Errors count only if etcd returns them before it proposes the write, or before the write's first
// change.
//
// tenure.ErrNoSpace does not count: etcd rejects most writes before proposing them, but if it hits the quota only while
// applying a write, it applies the write and still returns that error (etcdserver/apply, quotaApplierV3).
func NotApplied(err error) bool {
	if err == nil {
		return false
	}

	code, text := describe(err)

	// The request exceeded the client's own limit, and was never sent.
	if code == codes.ResourceExhausted && strings.HasPrefix(text, textSendTooLarge) {
		return true
	}

	return is(text,
		rpctypes.ErrGRPCRequestTooManyRequests, rpctypes.ErrGRPCRequestTooLarge,
		rpctypes.ErrGRPCPermissionDenied, rpctypes.ErrGRPCAuthFailed, rpctypes.ErrGRPCUserEmpty,
		rpctypes.ErrGRPCInvalidAuthToken, rpctypes.ErrGRPCAuthOldRevision,
		rpctypes.ErrGRPCLeaseNotFound, rpctypes.ErrGRPCEmptyKey, rpctypes.ErrGRPCKeyNotFound,
		rpctypes.ErrGRPCValueProvided, rpctypes.ErrGRPCLeaseProvided, rpctypes.ErrGRPCTooManyOps,
		rpctypes.ErrGRPCDuplicateKey, rpctypes.ErrGRPCInvalidClientAPIVersion, rpctypes.ErrGRPCInvalidSortOption,
		rpctypes.ErrGRPCCompacted, rpctypes.ErrGRPCFutureRev,
		rpctypes.ErrGRPCNotCapable, rpctypes.ErrGRPCNotSupportedForLearner)
}

// TooLarge reports whether a request or its response exceeded a size limit of the client, a proxy or the server. gRPC
// returns the same error for both, so use [NotApplied] to learn whether a write may have been applied.
func TooLarge(err error) bool {
	if err == nil {
		return false
	}

	code, text := describe(err)
	namesGRPCLimit := strings.HasPrefix(text, textSendTooLarge) || strings.HasPrefix(text, textReceivedTooLarge)
	exceedsGRPCLimit := code == codes.ResourceExhausted && namesGRPCLimit
	exceedsProxyLimit := strings.HasPrefix(text, textHTTPTooLarge)

	return exceedsGRPCLimit || exceedsProxyLimit || is(text, rpctypes.ErrGRPCRequestTooLarge)
}

// describe returns the gRPC code and the original text of err, without the text of errors that wrap it.
func describe(err error) (codes.Code, string) {
	if etcdErr, ok := errors.AsType[rpctypes.EtcdError](err); ok {
		return etcdErr.Code(), etcdErr.Error()
	}

	var grpcErr interface{ GRPCStatus() *status.Status }
	if errors.As(err, &grpcErr) && grpcErr.GRPCStatus() != nil {
		return grpcErr.GRPCStatus().Code(), grpcErr.GRPCStatus().Message()
	}

	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return codes.DeadlineExceeded, err.Error()
	case errors.Is(err, context.Canceled):
		return codes.Canceled, err.Error()
	}

	return codes.Unknown, err.Error()
}

// is reports whether text is the message of one of the known etcd errors. Codes are not enough, because the server
// sends some errors without one.
func is(text string, known ...error) bool {
	for _, err := range known {
		if text == rpctypes.ErrorDesc(err) {
			return true
		}
	}

	return false
}
