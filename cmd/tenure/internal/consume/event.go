package consume

import (
	"bytes"
	"encoding/base64"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"fmt"
	"math"
	"reflect"
	"time"
	"unicode/utf8"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"

	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
)

// event is the printed form of an event: a JSON object on one line.
type event struct {
	Partition        string     `json:"partition"`
	SequenceNumber   int64      `json:"sequence_number"`
	Offset           string     `json:"offset"`
	EnqueuedTime     *time.Time `json:"enqueued_time,omitzero"`
	Key              *string    `json:"key,omitzero"`
	MessageID        any        `json:"message_id,omitzero"`
	CorrelationID    any        `json:"correlation_id,omitzero"`
	ContentType      *string    `json:"content_type,omitzero"`
	Properties       any        `json:"properties,omitempty"`
	SystemProperties any        `json:"system_properties,omitempty"`

	// One of these is set. A body that is not valid UTF-8 is printed in base64.
	Body       *string `json:"body,omitzero"`
	BodyBase64 []byte  `json:"body_base64,omitempty"`
	BodyValue  any     `json:"body_value,omitzero"`
}

func (e *event) setBody(body []byte) {
	if utf8.Valid(body) {
		e.Body = new(string(body))
	} else {
		e.BodyBase64 = body
	}
}

// newEncoder returns an encoder that writes one event per line. It escapes controls even for a pipe, because that often
// ends at a terminal.
func newEncoder(lines *bytes.Buffer) *jsontext.Encoder {
	return jsontext.NewEncoder(screen.Escaping(lines),
		json.Deterministic(true),
		json.WithMarshalers(screen.Integers()),
		jsontext.AllowInvalidUTF8(true),
		// Two names that differ only in invalid bytes become equal when those are replaced.
		jsontext.AllowDuplicateNames(true),
		// Some programs, such as Node's readline, treat U+2028 and U+2029 as line breaks.
		jsontext.EscapeForJS(true),
	)
}

func (e *event) encode(to *jsontext.Encoder) {
	if err := json.MarshalEncode(to, e); err != nil {
		// jsonValue returns only values that can be encoded.
		panic(err)
	}
}

// hubEvent converts an Event Hubs event to its printed form.
func hubEvent(partition string, from *azeventhubs.ReceivedEventData) *event {
	e := &event{
		Partition:        partition,
		SequenceNumber:   from.SequenceNumber,
		Offset:           from.Offset,
		Key:              from.PartitionKey,
		CorrelationID:    jsonValue(from.CorrelationID),
		ContentType:      from.ContentType,
		Properties:       jsonValue(from.Properties),
		SystemProperties: jsonValue(from.SystemProperties),
	}

	if from.EnqueuedTime != nil {
		e.EnqueuedTime = new(from.EnqueuedTime.UTC())
	}

	raw := from.RawAMQPMessage
	switch {
	case from.MessageID != nil:
		e.MessageID = *from.MessageID
	case raw != nil && raw.Properties != nil:
		// The SDK sets MessageID only if it is a string.
		e.MessageID = jsonValue(raw.Properties.MessageID)
	}

	switch {
	case raw != nil && raw.Body.Value != nil:
		e.BodyValue = jsonValue(raw.Body.Value)
	case raw != nil && len(raw.Body.Sequence) > 0:
		e.BodyValue = jsonValue(raw.Body.Sequence)
	case raw != nil && len(raw.Body.Data) > 1:
		// The SDK sets Body only if the message has a single data section.
		e.setBody(bytes.Join(raw.Body.Data, nil))
	case raw != nil && len(raw.Body.Data) == 0 && from.Body == nil:
		// A null is the tombstone of a compacted hub, and must not look like an empty body.
	default:
		e.setBody(from.Body)
	}

	return e
}

// jsonValue converts an AMQP value to one that can be marshaled. Times become RFC 3339 strings, binary values become an
// object with a base64 field, and types that JSON lacks, such as UUIDs, become their usual string form.
func jsonValue(value any) any {
	switch v := value.(type) {
	case map[string]any:
		// Most events have no properties.
		if len(v) == 0 {
			return v
		}
	case time.Time:
		return v.UTC().Format(time.RFC3339Nano)
	case []byte:
		return map[string]string{"base64": base64.StdEncoding.EncodeToString(v)}
	case float32, float64:
		if f := reflect.ValueOf(v).Float(); math.IsNaN(f) || math.IsInf(f, 0) {
			return fmt.Sprint(f)
		}

		return v
	}

	// go-amqp does not export its type for AMQP described types, so we recognize it by its fields.
	v := reflect.ValueOf(value)
	if v.Kind() == reflect.Struct {
		descriptor := v.FieldByName("Descriptor")
		described := v.FieldByName("Value")
		if descriptor.IsValid() && described.IsValid() {
			return jsonValue(dotNetValue(descriptor.Interface(), described.Interface()))
		}
	}

	if text, ok := value.(fmt.Stringer); ok {
		return text.String()
	}

	switch v.Kind() { //nolint:exhaustive // The others need no conversion.
	case reflect.Map:
		// Its keys may have any type.
		byName := make(map[string]any, v.Len())
		for key, of := range v.Seq2() {
			byName[fmt.Sprint(key.Interface())] = jsonValue(of.Interface())
		}

		return byName
	case reflect.Slice, reflect.Array:
		all := make([]any, v.Len())
		for i := range all {
			all[i] = jsonValue(v.Index(i).Interface())
		}

		return all
	}

	return value
}

// ticksPerSecond is the resolution of .NET's time types.
const ticksPerSecond = 10_000_000

// dotNetValue converts the value of an AMQP described type. .NET's clients define three of them.
func dotNetValue(descriptor, value any) any {
	n, isNumber := value.(int64)
	switch kind := fmt.Sprint(descriptor); {
	case kind == "com.microsoft:datetime-offset" && isNumber: // ticks since the year 1
		begin := time.Date(1, 1, 1, 0, 0, 0, 0, time.UTC).Unix()
		return time.Unix(begin+n/ticksPerSecond, n%ticksPerSecond*int64(time.Second/ticksPerSecond))
	case kind == "com.microsoft:timespan" && isNumber:
		const tick = time.Second / ticksPerSecond

		// A span of more than 292 years overflows a Duration.
		if span := time.Duration(n) * tick; span/tick == time.Duration(n) {
			return span
		}

		return fmt.Sprintf("%d ticks", n)
	}

	return value
}
