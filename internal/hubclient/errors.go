package hubclient

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/Azure/go-amqp"
)

// doubtLimit is how long a client that has never had a response retries errors that a wrong setting causes too. With
// the backoff of a member, such a setting ends the process within a minute.
const doubtLimit = 40 * time.Second

// ClosedAdvice is the remedy for an error that satisfies [IsClosed].
const ClosedAdvice = "the connection string must have UseDevelopmentEmulator=true for an emulator, " +
	"and must not have it for Azure"

// IoTHubAdvice is the remedy for a connection string that satisfies [IsOfIoTHub].
const IoTHubAdvice = "use the Event Hub-compatible endpoint, from the IoT Hub's built-in endpoints"

// IsOfIoTHub reports whether a connection string is for the API of an IoT Hub, which the SDK cannot read events from.
func IsOfIoTHub(connectionString string) bool {
	return strings.Contains(";"+strings.ToLower(connectionString), ";hostname=")
}

// doubt tracks whether a client's settings may be wrong.
type doubt struct {
	mu        sync.Mutex
	isSettled bool      // a query has succeeded, so they are right
	since     time.Time // when the ambiguous errors began; zero if there are none
}

func (d *doubt) settle() {
	d.mu.Lock()
	defer d.mu.Unlock()

	d.isSettled = true
}

// ShouldRetry reports whether the caller should wait for Event Hubs after err, instead of ending the process.
//
// A proxy that is not ready closes connections, and so does an emulator that gets a TLS handshake. Such errors are
// retried for 40 s from the first one, or without a limit once a query of the client has succeeded.
//
// For etcd, a probe tells such an outage from a wrong setting. Here there is none, because we do not know how the real
// service would respond to it.
func (c *Client) ShouldRetry(err error) bool {
	if !IsPassing(err) {
		return false
	}

	c.doubt.mu.Lock()
	defer c.doubt.mu.Unlock()

	switch {
	case errors.Is(err, syscall.ECONNRESET) && c.transport.target.mayBeEmulator():
		// A server that gets another protocol than it speaks resets the connection if it has not read all of it.
	case isOutage(err):
		c.doubt.since = time.Time{}
		return true
	}

	if c.doubt.since.IsZero() {
		c.doubt.since = time.Now()
	}

	return c.doubt.isSettled || time.Since(c.doubt.since) < doubtLimit
}

// IsPassing reports whether the same request may succeed later.
func IsPassing(err error) bool { return !isMistake(err) && (isOutage(err) || isAmbiguous(err)) }

// IsLimited reports whether a partition has the maximum number of readers, or the namespace that of connections.
func IsLimited(err error) bool { return mentions(err, "amqp:resource-limit-exceeded") }

// IsBusy reports whether Event Hubs has throttled a request, as it does above its quota of queries.
func IsBusy(err error) bool {
	return StatusOf(err) == http.StatusServiceUnavailable || mentions(err, "com.microsoft:server-busy")
}

// isMistake reports whether err shows that a name or the credentials are wrong.
func isMistake(err error) bool {
	host, isDNS := errors.AsType[*net.DNSError](err)
	return (isDNS && host.IsNotFound) || IsMissing(err) || isUnauthorized(err)
}

// isOutage reports whether Event Hubs cannot be reached, or has responded that it cannot serve the request now.
func isOutage(err error) bool {
	status := StatusOf(err)
	isBusy := status == http.StatusRequestTimeout || status == http.StatusTooManyRequests ||
		status >= http.StatusInternalServerError

	isRefused := mentions(err, "com.microsoft:server-busy", "com.microsoft:timeout", "com.microsoft:operation-cancelled",
		"amqp:internal-error", "amqp:resource-limit-exceeded", "amqp:connection:forced", "amqp:link:detach-forced")

	isLate := errors.Is(err, context.DeadlineExceeded) || errors.Is(err, ErrNoHandshake)

	return isBusy || isRefused || isLate || IsNetworkError(err)
}

// isAmbiguous reports whether both an outage and a wrong setting can cause err.
func isAmbiguous(err error) bool {
	isNotFound := StatusOf(err) == http.StatusNotFound || mentions(err, "amqp:not-found")

	// A proxy also responds like this if it cannot resolve the namespace. The WebSocket's dialer returns only the text.
	isFromProxy := mentions(err, "Bad Gateway", "Service Unavailable", "Gateway Time")

	return isNotFound || isFromProxy || IsClosed(err)
}

// IsNetworkError reports whether a connection failed. It does not test for [net.Error], which system call errors and
// etcd timeouts also implement.
func IsNetworkError(err error) bool {
	if StatusOf(err) != 0 {
		// The service has responded, although the SDK reports a rejected request as a lost connection.
		return false
	}

	return errors.As(err, new(*net.OpError)) || errors.As(err, new(*net.DNSError)) ||
		hasCode(err, azeventhubs.ErrorCodeConnectionLost)
}

// IsClosed reports whether the server has accepted a connection, and then closed it.
func IsClosed(err error) bool {
	hasEnded := errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
	return hasEnded || errors.Is(err, syscall.ECONNRESET) || errors.As(err, new(*amqp.ConnError))
}

// IsMissing reports whether the hub or the consumer group does not exist. Event Hubs sends the same condition while it
// moves a partition. Like Microsoft's clients for .NET, Java and JavaScript, we tell the cases apart by the text.
//
// If Azure rewords that text, a wrong consumer group is retried and logged, and no longer ends the process.
func IsMissing(err error) bool {
	isNotFound := StatusOf(err) == http.StatusNotFound || mentions(err, "amqp:not-found")
	return isNotFound && mentions(err, "could not be found", "status-code: 404")
}

// readableOffset matches the offsets of Event Hubs: one number, or three with geo-replication.
var readableOffset = regexp.MustCompile(`^-?\d+(:-?\d+:-?\d+)?$`)

// IsStartRejected reports whether Event Hubs has rejected a link because of its start position.
func IsStartRejected(err error, start azeventhubs.StartPosition) bool {
	// Event Hubs also sends amqp:not-allowed for other reasons, which must not lead an operator to reset a checkpoint.
	isUnreadable := start.Offset != nil && !readableOffset.MatchString(*start.Offset)

	return mentions(err, "com.microsoft:argument-error") || (isUnreadable && mentions(err, "amqp:not-allowed"))
}

// IsLinkOwned reports whether Event Hubs has refused or closed a link because of another reader's owner level.
func IsLinkOwned(err error) bool {
	// The SDK has no code if the attach fails.
	return hasCode(err, azeventhubs.ErrorCodeOwnershipLost) || mentions(err, "amqp:link:stolen")
}

// isUnauthorized reports whether err is an authentication or authorization failure.
func isUnauthorized(err error) bool {
	return hasCode(err, azeventhubs.ErrorCodeUnauthorizedAccess) || StatusOf(err) == http.StatusUnauthorized
}

// StatusOf returns the status code if err is the response to a query, and otherwise 0.
func StatusOf(err error) int {
	// The SDK does not export the type.
	var response interface{ RPCCode() int }
	if !errors.As(err, &response) {
		return 0
	}

	return response.RPCCode()
}

// WithoutTracking returns the text of an error up to the tracking data of Event Hubs, which differs each time.
func WithoutTracking(err error) string {
	text, _, _ := strings.Cut(err.Error(), "TrackingId:")
	return text
}

func hasCode(err error, code azeventhubs.ErrorCode) bool {
	sdkErr, ok := errors.AsType[*azeventhubs.Error](err)
	return ok && sdkErr.Code == code
}

// mentions reports whether the text of err contains one of the texts. The SDK's error has no Unwrap method (2.0.2), so
// AMQP conditions can only be found like this.
func mentions(err error, texts ...string) bool {
	return err != nil && slices.ContainsFunc(texts, func(text string) bool { return strings.Contains(err.Error(), text) })
}
