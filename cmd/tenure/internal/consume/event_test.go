package consume

import (
	"bytes"
	"encoding/json"
	"math"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/Azure/go-amqp"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

func received(sequence int64, body string) *azeventhubs.ReceivedEventData {
	return &azeventhubs.ReceivedEventData{
		EventData: azeventhubs.EventData{Body: []byte(body)}, Offset: "o", SequenceNumber: sequence,
	}
}

func TestEncoding_Events(t *testing.T) {
	t.Parallel()
	key := "customer-7"
	at := time.Date(2026, 5, 1, 14, 0, 0, 120e6, time.FixedZone("", 2*3600))
	const bare = `{"partition":"3","sequence_number":1,"offset":"o",`
	for name, test := range map[string]struct {
		change func(*azeventhubs.ReceivedEventData)
		want   string
	}{
		"all fields": {func(e *azeventhubs.ReceivedEventData) {
			e.EnqueuedTime, e.PartitionKey = &at, &key
			e.Properties = map[string]any{"n": int64(9007199254740993), "s": "a\nb", "t": true, "nothing": nil}
			e.Body = []byte("<b>\nüñ</b>")
		}, `{"partition":"3","sequence_number":1,"offset":"o","enqueued_time":"2026-05-01T12:00:00.12Z","key":"customer-7",` +
			`"properties":{"n":"9007199254740993","nothing":null,"s":"a\nb","t":true},"body":"<b>\nüñ</b>"}`},
		"empty body": {func(e *azeventhubs.ReceivedEventData) { e.Body = nil }, bare + `"body":""}`},
		"tombstone": {func(e *azeventhubs.ReceivedEventData) {
			e.Body = nil
			e.RawAMQPMessage = &azeventhubs.AMQPAnnotatedMessage{}
		}, `{"partition":"3","sequence_number":1,"offset":"o"}`},
		"binary body": {func(e *azeventhubs.ReceivedEventData) {
			e.Body = []byte{0xff, 0x00}
		}, bare + `"body_base64":"/wA="}`},
		"line endings": {func(e *azeventhubs.ReceivedEventData) {
			e.Body = []byte("a\u2028b\r\n")
		}, bare + `"body":"a\u2028b\r\n"}`},
		"property types that JSON lacks": {func(e *azeventhubs.ReceivedEventData) {
			e.Properties = map[string]any{
				"nan": math.NaN(), "map": map[any]any{1: "x"}, "bytes": []byte{1}, "at": at, "quarter": float32(0.25),
				"id": amqp.UUID{0x6b, 0xa7, 0xb8, 0x10, 0x9d, 0xad, 0x11, 0xd1, 0x80, 0xb4, 0, 0xc0, 0x4f, 0xd4, 0x30, 0xc8},
			}
		}, bare + `"properties":{"at":"2026-05-01T12:00:00.12Z","bytes":{"base64":"AQ=="},` +
			`"id":"6ba7b810-9dad-11d1-80b4-00c04fd430c8","map":{"1":"x"},"nan":"NaN","quarter":0.25},"body":"body"}`},
		"other fields of the sender": {func(e *azeventhubs.ReceivedEventData) {
			e.MessageID, e.ContentType, e.CorrelationID = new("m-17"), new("text/plain"), uint64(7)
			e.SystemProperties = map[string]any{"iothub-connection-device-id": "dev-1"}
		}, bare + `"message_id":"m-17","correlation_id":7,"content_type":"text/plain",` +
			`"system_properties":{"iothub-connection-device-id":"dev-1"},"body":"body"}`},
		"message ID that is a number": {func(e *azeventhubs.ReceivedEventData) {
			e.RawAMQPMessage = &azeventhubs.AMQPAnnotatedMessage{
				Properties: &azeventhubs.AMQPAnnotatedMessageProperties{MessageID: uint64(17)},
			}
		}, bare + `"message_id":17,"body":"body"}`},
		"body in pieces": {func(e *azeventhubs.ReceivedEventData) {
			e.Body = nil
			e.RawAMQPMessage = &azeventhubs.AMQPAnnotatedMessage{
				Body: azeventhubs.AMQPAnnotatedMessageBody{Data: [][]byte{[]byte("one"), []byte("two")}},
			}
		}, bare + `"body":"onetwo"}`},
		"AMQP value": {func(e *azeventhubs.ReceivedEventData) {
			e.Body = nil
			e.RawAMQPMessage = &azeventhubs.AMQPAnnotatedMessage{Body: azeventhubs.AMQPAnnotatedMessageBody{Value: "<v>"}}
		}, bare + `"body_value":"<v>"}`},
		"AMQP sequence": {func(e *azeventhubs.ReceivedEventData) {
			e.Body = nil
			e.RawAMQPMessage = &azeventhubs.AMQPAnnotatedMessage{
				Body: azeventhubs.AMQPAnnotatedMessageBody{Sequence: [][]any{{1, "a"}}},
			}
		}, bare + `"body_value":[[1,"a"]]}`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			e := received(1, "body")
			test.change(e)
			require.Equal(t, test.want+"\n", string(hubEvent("3", e).line()))
		})
	}
}

// A string is printed on one line, and parses to the original text with invalid UTF-8 replaced.
func TestEncoding_StringsRoundTrip(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(rt *rapid.T) {
		text := rapid.OneOf(
			rapid.String(),
			rapid.StringOf(rapid.RuneFrom([]rune("a<>&\"\\\b\f\n\r\t\x00\x1f\x7f\u2028\u2029\ufffd\U0001f600é"))),
			rapid.Map(rapid.SliceOf(rapid.Byte()), func(b []byte) string { return string(b) }),
		).Draw(rt, "text")
		line := (&event{Offset: text}).line()
		require.False(rt, bytes.ContainsAny(bytes.TrimSuffix(line, []byte("\n")), "\n\r\u2028\u2029"))
		var read struct{ Offset string }
		require.NoError(rt, json.Unmarshal(line, &read))
		require.Equal(rt, string([]rune(text)), read.Offset)
	})
}

func TestEncoding_DotNetTypes(t *testing.T) {
	t.Parallel()
	type described struct{ Descriptor, Value any } // like go-amqp's unexported type
	for want, value := range map[string]any{
		`"2026-12-19T12:00:00.5Z"`:    described{"com.microsoft:datetime-offset", int64(639_332_784_005_000_000)},
		`"26h3m4.5s"`:                 described{"com.microsoft:timespan", int64(937_845_000_000)},
		`"-1s"`:                       described{"com.microsoft:timespan", int64(-10_000_000)},
		`"9223372036854775807 ticks"`: described{"com.microsoft:timespan", int64(math.MaxInt64)},
		`"https://example.org/"`:      described{"com.microsoft:uri", "https://example.org/"},
	} {
		require.Contains(t, string((&event{BodyValue: jsonValue(value)}).line()), `"body_value":`+want)
	}
}

// Two property names differ only in bytes that are not valid UTF-8.
func TestEncoding_InvalidUTF8PropertyNames(t *testing.T) {
	t.Parallel()
	line := (&event{Properties: jsonValue(map[string]any{"\xfe": "one", "\xff": "two"})}).line()
	require.Contains(t, string(line), "one")
	require.Contains(t, string(line), "two")
}

// line returns the event's line.
func (e *event) line() []byte {
	var lines bytes.Buffer
	e.encode(newEncoder(&lines))
	return lines.Bytes()
}
