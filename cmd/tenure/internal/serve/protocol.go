package serve

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/lease"
)

// Protocol is the version of the protocol that this package speaks.
const Protocol = 1

const (
	// maxHello is the maximum size of the first request in bytes. It is read before the client has authenticated.
	maxHello = 8 << 10

	// maxLine is the maximum size of a request in bytes. A request with 1,024 claims uses a quarter of that.
	maxLine = 1 << 20

	// maxCalls is how many calls a connection runs concurrently. At the limit, it stops reading.
	maxCalls = 1024

	defaultTimeout = 30 * time.Second
	maxTimeout     = 5 * time.Minute
)

const jsonRPC = "2.0"

// request is a line from the client.
type request struct {
	JSONRPC string         `json:"jsonrpc"`
	ID      jsontext.Value `json:"id"`
	Method  string         `json:"method"`
	Params  jsontext.Value `json:"params"`
}

// response is a line to the client. The notification that a session has ended has no id.
type response struct {
	JSONRPC string         `json:"jsonrpc"`
	ID      jsontext.Value `json:"id,omitzero"`
	Result  any            `json:"result,omitzero"`
	Error   *failure       `json:"error,omitzero"`
	Method  string         `json:"method,omitzero"`
	Params  any            `json:"params,omitzero"`
}

// line returns the response as a line. It has a fast path for empty results, which is ten times as fast as encode.
func (r response) line() []byte {
	if r.Result == (empty{}) && r.ID.Kind() == jsontext.KindNumber {
		return slices.Concat([]byte(`{"jsonrpc":"2.0","id":`), r.ID, []byte(`,"result":{}}`+"\n"))
	}

	return r.encode()
}

func (r response) encode() []byte {
	r.JSONRPC = jsonRPC

	// An error message may quote invalid UTF-8 from the request.
	line, err := json.Marshal(r, jsontext.AllowInvalidUTF8(true))
	if err != nil {
		// All types that are sent can be encoded.
		panic(err)
	}

	return append(line, '\n')
}

// endedParams holds the reason why a session ended.
type endedParams struct {
	Reason string `json:"reason"`
}

// Methods of requests, and of the only notification.
const (
	methodHello       = "hello"
	methodPing        = "ping"
	methodGoodbye     = "goodbye"
	methodResume      = "resume_ownership"
	methodClaim       = "claim_ownership"
	methodList        = "list_ownership"
	methodCheckpoints = "list_checkpoints"
	methodUpdate      = "update_checkpoint"

	notifyEnded = "session_ended"
)

// group identifies a consumer group. The JSON names match the keys of the Python SDK's dictionaries, so that its
// clients can send them unchanged.
type group struct {
	Namespace     string `json:"fully_qualified_namespace"`
	EventHub      string `json:"eventhub_name"`
	ConsumerGroup string `json:"consumer_group"`
}

type ownership struct {
	group

	PartitionID string `json:"partition_id"`
	OwnerID     string `json:"owner_id"`
	ETag        string `json:"etag,omitzero"`

	// AgeMS is the age that the SDK should see, in milliseconds. It is only set in responses. The client subtracts it
	// from its own clock, so clocks need not be synchronized.
	AgeMS int64 `json:"age_ms"`
}

type checkpoint struct {
	group

	PartitionID    string  `json:"partition_id"`
	SequenceNumber *number `json:"sequence_number,omitzero"`
	Offset         *string `json:"offset,omitzero"`
}

// number is a 64-bit integer. It is encoded as a JSON string if it is too large for some languages' numbers.
type number int64

func (n number) MarshalJSON() ([]byte, error) { return record.AppendInteger(nil, int64(n)), nil }

func (n *number) UnmarshalJSON(text []byte) error {
	digits := text
	if len(text) > 1 && text[0] == '"' {
		digits = text[1 : len(text)-1]
	}

	i, err := strconv.ParseInt(string(digits), 10, 64)
	if err != nil {
		return fmt.Errorf("sequence_number is %.40s, want a 64-bit integer", text)
	}

	*n = number(i)
	return nil
}

type (
	callTimeout struct {
		TimeoutMS int64 `json:"timeout_ms,omitzero"`
	}

	helloParams struct {
		callTimeout

		Protocol         int        `json:"protocol"`
		Token            string     `json:"token"`
		Client           clientInfo `json:"client"`
		SessionTimeoutMS int64      `json:"session_timeout_ms"`
		Namespace        string     `json:"namespace"`
		NeedsOffset      bool       `json:"needs_offset"`
		PreviousSession  string     `json:"previous_session"`
	}
	helloResult struct {
		Protocol         int    `json:"protocol"`
		Version          string `json:"version"`
		Session          string `json:"session"`
		SessionTimeoutMS int64  `json:"session_timeout_ms"`
	}

	ownerships struct { // the parameters of a claim, and the result
		callTimeout

		Ownerships []ownership `json:"ownerships"`
	}

	listParams struct {
		callTimeout
		group
	}
	checkpoints struct {
		Checkpoints []checkpoint `json:"checkpoints"`
	}

	updateParams struct {
		callTimeout

		Checkpoint checkpoint `json:"checkpoint"`
	}

	empty struct{}
)

// clientInfo describes the client process in logs and ownership records.
type clientInfo struct {
	Language  string `json:"language"`
	Version   string `json:"version"`
	Host      string `json:"host"`
	ProcessID int    `json:"process_id"`
}

// duration returns the timeout of the call, which is defaultTimeout if the client has not set it.
func (t callTimeout) duration() time.Duration {
	return milliseconds(t.TimeoutMS, defaultTimeout, 0, maxTimeout)
}

// milliseconds returns a requested duration clamped to [least, most], or usual if the client did not request one.
func milliseconds(requested int64, usual, least, most time.Duration) time.Duration {
	if requested <= 0 {
		return usual
	}

	return max(least, time.Duration(min(requested, most.Milliseconds()))*time.Millisecond)
}

// decodeStrictly decodes a JSON value. It rejects unknown fields, so that clients notice misspelled names.
func decodeStrictly(text []byte, into any) error {
	return json.Unmarshal(text, into, json.RejectUnknownMembers(true)) //nolint:wrapcheck // Callers wrap it.
}

// failure is the error of a call, in the form of a JSON-RPC error object. Clients use the name and ignore the code.
type failure struct {
	Code    int         `json:"code"`
	Message string      `json:"message"`
	Data    failureData `json:"data"`
}

type failureData struct {
	Name string `json:"name"`

	// Retry reports whether the same call may succeed later.
	Retry bool `json:"retry"`
}

func (f *failure) Error() string { return f.Message }

// serverError is the code for errors that JSON-RPC does not define.
const serverError = -32000

// The kinds of failures, without messages.
//
//nolint:gochecknoglobals // Go has no constants of struct types.
var (
	parseError     = failure{Code: -32700, Data: failureData{Name: "parse_error"}}
	invalidRequest = failure{Code: -32600, Data: failureData{Name: "invalid_request"}}
	unknownMethod  = failure{Code: -32601, Data: failureData{Name: "unknown_method"}}
	invalidParams  = failure{Code: -32602, Data: failureData{Name: "invalid_params"}}
	internalError  = failure{Code: -32603, Data: failureData{Name: "internal_error", Retry: true}}

	ownershipLost       = failure{Code: serverError, Data: failureData{Name: "ownership_lost"}}
	checkpointConflict  = failure{Code: serverError, Data: failureData{Name: "checkpoint_conflict"}}
	unavailable         = failure{Code: serverError, Data: failureData{Name: "unavailable", Retry: true}}
	leaseLost           = failure{Code: serverError, Data: failureData{Name: "lease_lost", Retry: true}}
	outcomeUnknown      = failure{Code: serverError, Data: failureData{Name: "outcome_unknown", Retry: true}}
	permissionDenied    = failure{Code: serverError, Data: failureData{Name: "permission_denied"}}
	noSpace             = failure{Code: serverError, Data: failureData{Name: "no_space", Retry: true}}
	unsupportedProtocol = failure{Code: serverError, Data: failureData{Name: "unsupported_protocol"}}
	unauthenticated     = failure{Code: serverError, Data: failureData{Name: "unauthenticated"}}
	sessionEnded        = failure{Code: serverError, Data: failureData{Name: "session_ended", Retry: true}}
)

// failf returns a failure of this kind.
func (f *failure) failf(format string, values ...any) *failure {
	return &failure{Code: f.Code, Message: fmt.Sprintf(format, values...), Data: f.Data}
}

// failureOf converts an error of the store.
func failureOf(err error) *failure {
	if f, ok := errors.AsType[*failure](err); ok {
		return f
	}

	// An error may match several targets, and the first one counts.
	for _, known := range []struct {
		target error
		kind   failure
	}{
		{target: tenure.ErrInvalidArgument, kind: invalidParams},
		{target: tenure.ErrOwnershipLost, kind: ownershipLost},
		{target: tenure.ErrCheckpointConflict, kind: checkpointConflict},
		{target: tenure.ErrClosed, kind: sessionEnded},
		{target: lease.ErrKeeperClosed, kind: sessionEnded},
		{target: tenure.ErrPermissionDenied, kind: permissionDenied},
		{target: tenure.ErrUnsupported, kind: permissionDenied},
		{target: tenure.ErrNoSpace, kind: noSpace},
		{target: tenure.ErrOutcomeUnknown, kind: outcomeUnknown},
		{target: tenure.ErrUnreachable, kind: unavailable},
		{target: tenure.ErrNoLeader, kind: unavailable},
		{target: context.DeadlineExceeded, kind: unavailable},
		{target: context.Canceled, kind: sessionEnded},
	} {
		if errors.Is(err, known.target) {
			return known.kind.failf("%v", err)
		}
	}

	return internalError.failf("%v", err)
}
