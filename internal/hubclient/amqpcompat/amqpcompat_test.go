package amqpcompat

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/Azure/go-amqp"
	"github.com/stretchr/testify/require"
)

// Further AMQP type codes.
const (
	codeFalse     = 0x42
	codeBinary8   = 0xa0
	codeSymbol8   = 0xa3
	sectionFooter = 0x78
)

func unhex(tb testing.TB, text string) []byte {
	tb.Helper()
	raw, err := hex.DecodeString(strings.ReplaceAll(text, " ", ""))
	require.NoError(tb, err)
	return raw
}

// Values as encoded by other clients, and the texts that replace them.
func TestTextOf_FormatsUnsupportedTypes(t *testing.T) {
	t.Parallel()
	for _, test := range []struct{ code, value, want string }{
		{"73", "00000041", "A"},
		{"73", "0001f600", "😀"},
		{"74", "328000ff", "255"},
		{"74", "b28000ff", "-255"},
		{"74", "6ca00001", "8388609"},
		{"84", "3180000000003039", "123.45"},
		{"94", "30400000000000000000000000000007", "7"}, // .NET's 7m
		{"94", "b03c0000000000000000000000003039", "-123.45"},
		{"94", "3032000000000000000000000000000f", "0.0000015"},
		{"94", "30400000ffffffffffffffffffffffff", "79228162514264337593543950335"}, // decimal.MaxValue
		{"94", "00000000000000000000000000000007", "7E-6176"},
		{"94", "78000000000000000000000000000000", "Infinity"},
		{"94", "f8000000000000000000000000000000", "-Infinity"},
		{"94", "7c000000000000000000000000000000", "NaN"},
	} {
		text, unsupported := textOf(unhex(t, test.code)[0], unhex(t, test.value))
		require.True(t, unsupported)
		require.Equal(t, test.want, text, "%s %s", test.code, test.value)
	}
}

// entry is an AMQP-encoded name and value.
func entry(tb testing.TB, name, value string) []byte {
	tb.Helper()
	head := []byte{codeSymbol8, byte(len(name))} //nolint:gosec // It is short.
	return append(append(head, name...), unhex(tb, value)...)
}

// sectionOf returns a section that is a map of the given entries.
func sectionOf(kind byte, entries ...[]byte) []byte {
	all := bytes.Join(entries, nil)
	section := append([]byte{codeDescribed, codeSmallUlong, kind, codeMap32}, 0, 0, 0, 0)
	binary.BigEndian.PutUint32(section[4:], uint32(len(all)+4))                           //nolint:gosec // It is short.
	return append(binary.BigEndian.AppendUint32(section, uint32(2*len(entries))), all...) //nolint:gosec // It is short.
}

// event returns an event as sent by the service, with the partition key that a producer set.
func event(tb testing.TB, key string, rest ...[]byte) []byte {
	tb.Helper()
	entries := [][]byte{entry(tb, sequenceNumber, "5507"), entry(tb, offset, "a1023730")}
	if key != "" {
		entries = append(entries, entry(tb, partitionKey, key))
	}
	entries = append(entries, entry(tb, enqueuedTime, "830000000000000001"))
	return append(sectionOf(sectionMessageAnnotations, entries...), bytes.Join(rest, nil)...)
}

func properties(entries ...[]byte) []byte { return sectionOf(sectionApplicationProperties, entries...) }

func data(text string) []byte {
	head := []byte{codeDescribed, codeSmallUlong, sectionData, codeBinary8, byte(len(text))} //nolint:gosec // It is short.
	return append(head, text...)
}

// frames splits a message into frames with at most the given number of its bytes.
func frames(message []byte, handle byte, most int) []byte {
	var all []byte
	for first := true; first || len(message) > 0; first = false {
		part := message[:min(most, len(message))]
		message = message[len(part):]
		more := byte(codeFalse)
		if len(message) > 0 {
			more = codeTrue
		}
		const size = 10
		performative := []byte{0, 0x53, 0x14, 0xc0, size, 6, 0x52, handle, 0x43, 0xa0, 1, 1, 0x43, codeTrue, more}
		all = binary.BigEndian.AppendUint32(all, uint32(8+len(performative)+len(part))) //nolint:gosec // It is short.
		all = append(all, 2, 0, 0, 3)
		all = append(append(all, performative...), part...)
	}
	return all
}

// through returns the bytes read from a Conn whose input arrives in pieces of random size.
func through(t *testing.T, stream []byte) []byte {
	t.Helper()
	here, there := net.Pipe()
	go func() {
		defer func() { _ = there.Close() }()
		for len(stream) > 0 {
			n := min(1+rand.IntN(40), len(stream))
			if _, err := there.Write(stream[:n]); err != nil {
				return
			}
			stream = stream[n:]
		}
	}()
	conn := Wrap(here)
	defer func() { _ = conn.Close() }()
	all, err := io.ReadAll(conn)
	require.NoError(t, err)
	return all
}

// messagesOf reassembles the messages of a stream.
func messagesOf(t *testing.T, stream []byte) (all [][]byte, parts int) {
	t.Helper()
	open := make(map[uint64][]byte)
	for len(stream) > 0 {
		size := binary.BigEndian.Uint32(stream)
		transfer, ok := parseTransfer(stream[:size])
		require.True(t, ok)
		parts++
		open[transfer.link] = append(open[transfer.link], stream[transfer.head:size]...)
		if !transfer.more {
			all = append(all, open[transfer.link])
			delete(open, transfer.link)
		}
		stream = stream[size:]
	}
	return all, parts
}

const (
	decimal7   = "94 30400000000000000000000000000007"
	letterA    = "73 00000041"
	list       = "c0 0b 02 73 00000042 73 00000043"
	anArray    = "e0 0a 02 74 32800001 32800002"
	aUUID      = "98 6ba7b8109dad11d180b400c04fd430c8"
	aTimestamp = "83 00000000000003e8"
)

func TestNormalize_ConvertsRejectedMessages(t *testing.T) {
	t.Parallel()
	body := data(`{"ok":true}`)
	for name, test := range map[string]struct {
		key     string
		section []byte
		wantKey any
		want    map[string]any
	}{
		"a number as key":  {"71 0000002a", nil, "42", nil},
		"a small number":   {"55 fe", nil, "-2", nil},
		"null as key":      {"40", nil, "", nil},
		"a bool as key":    {"41", nil, "true", nil},
		"bytes as key":     {"a0 03 616263", nil, "abc", nil},
		"a UUID as key":    {aUUID, nil, "6ba7b810-9dad-11d1-80b4-00c04fd430c8", nil},
		"a time as key":    {aTimestamp, nil, "1970-01-01T00:00:01Z", nil},
		"a decimal as key": {decimal7, nil, "7", nil},
		"a decimal, a char": {"", properties(entry(t, "price", decimal7), entry(t, "grade", letterA), entry(t, "n", "5501")),
			nil, map[string]any{"price": "7", "grade": "A", "n": int64(1)}},
		"nested": {"5501", properties(entry(t, "list", list), entry(t, "array", anArray)), "1",
			map[string]any{"list": []any{"B", "C"}, "array": []any{"1", "2"}}},
		"in a footer": {"", append(bytes.Clone(body), sectionOf(sectionFooter, entry(t, "sum", decimal7))...), nil, nil},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			sent := event(t, test.key, test.section)
			if !bytes.Contains(sent, body) {
				sent = append(sent, body...)
			}
			require.Error(t, try(sent))
			for _, most := range []int{1 << 16, 60, 7, 1} {
				plain := event(t, "a1016b", body)
				stream := append(frames(sent, 1, most), frames(plain, 2, 1000)...)
				got, parts := messagesOf(t, through(t, bytes.Clone(stream)))
				_, want := messagesOf(t, stream)
				require.Equal(t, want, parts, "links count frames")
				require.Len(t, got, 2)
				require.Equal(t, plain, got[1])
				require.NoError(t, try(got[0]))
				var message amqp.Message
				require.NoError(t, message.UnmarshalBinary(got[0]))
				require.Equal(t, int64(7), message.Annotations[sequenceNumber])
				require.Equal(t, test.wantKey, message.Annotations[partitionKey])
				require.Equal(t, test.want, message.ApplicationProperties)
				require.Equal(t, `{"ok":true}`, string(message.GetData()))
			}
		})
	}
}

// ordinary are messages that the SDK accepts.
func ordinary(tb testing.TB) [][]byte {
	tb.Helper()
	key, now := "key", time.UnixMilli(1)
	full := amqp.Message{
		Header:      &amqp.MessageHeader{Durable: true, TTL: time.Second, DeliveryCount: 3},
		Annotations: amqp.Annotations{sequenceNumber: int64(1 << 40), partitionKey: "k", "x-opt-other": uint64(7), 5: "five"},
		Properties: &amqp.MessageProperties{MessageID: amqp.UUID{1}, UserID: []byte("u"), Subject: &key, ContentType: &key,
			CorrelationID: uint64(1), CreationTime: &now, GroupSequence: new(uint32)},
		ApplicationProperties: map[string]any{
			"a": 1.5, "b": []byte{1}, "c": now, "d": amqp.UUID{1}, "e": nil, "f": int8(1), "g": []any{true, "x"},
			"h": map[string]any{"x": int16(1)}, "i": []int32{1, 2}, "long": strings.Repeat("x", 300),
		},
		Data:   [][]byte{[]byte("one"), bytes.Repeat([]byte("two"), 200)},
		Footer: amqp.Annotations{"sum": int64(3)},
	}
	value := amqp.Message{Value: map[string]any{"a": int64(1)}}
	sequence := amqp.Message{Sequence: [][]any{{"a", int64(1)}}}
	all := [][]byte{event(tb, "a1016b", properties(entry(tb, "n", "5501")), data("x")), event(tb, ""), {}}
	for _, message := range []*amqp.Message{&full, &value, &sequence, amqp.NewMessage(bytes.Repeat([]byte("x"), 1<<20))} {
		encoded, err := message.MarshalBinary()
		require.NoError(tb, err)
		all = append(all, encoded)
	}
	return all
}

// Messages that the SDK can read pass through unchanged, however they are split.
func TestNormalize_PreservesValidMessages(t *testing.T) {
	t.Parallel()
	for _, most := range []int{1 << 16, 100, 1} {
		stream := []byte("AMQP\x03\x01\x00\x00")
		for i, message := range ordinary(t) {
			if len(message) < 1000*most {
				stream = append(stream, frames(message, byte(i), most)...)
			}
		}
		stream = append(stream, 0, 0, 0, 8, 2, 0, 0, 0) // an empty frame keeps the connection alive
		require.Equal(t, stream, through(t, bytes.Clone(stream)))
	}
}

// Most events are recognized as valid without the SDK's decoder.
func TestIsPlain_AcceptsTypicalEvents(t *testing.T) { //nolint:paralleltest // Allocations are those of the process.
	usual := event(t, "a1016b", properties(entry(t, "n", "5501"), entry(t, "id", aUUID)), data("x"))
	require.True(t, isPlain(usual))
	require.Zero(t, testing.AllocsPerRun(100, func() { isPlain(usual) }))
}

// A message that cannot be converted is replaced by one that says so and identifies the event.
func TestNormalize_ReplacesUndecodableMessages(t *testing.T) {
	t.Parallel()
	nameless := append(unhex(t, "40"), unhex(t, "a10141")...)
	sent := event(t, "5501", properties(nameless), data("x"))
	got, _ := messagesOf(t, through(t, append(frames(sent, 1, 30), frames(event(t, ""), 1, 30)...)))
	require.Len(t, got, 2)
	require.Equal(t, event(t, ""), got[1])
	var message amqp.Message
	require.NoError(t, message.UnmarshalBinary(got[0]))
	require.Equal(t, int64(7), message.Annotations[sequenceNumber])
	require.Equal(t, "70", message.Annotations[offset])
	reason := Undecodable(map[string]any{Annotation: message.Annotations[Annotation]})
	require.Contains(t, reason, "not a recognized string type")
	require.Equal(t, sent, message.GetData())
	require.Empty(t, Undecodable(nil))
}

// An event declares sizes that are impossible for its length.
func TestNormalize_InvalidSizes(t *testing.T) {
	t.Parallel()
	sent := event(t, "", properties(entry(t, "list", "f0 00000005 00001388 43")), data("x"))
	got, _ := messagesOf(t, through(t, frames(sent, 1, 1000)))
	var message amqp.Message
	require.NoError(t, message.UnmarshalBinary(got[0]))
	require.Contains(t, message.Annotations[Annotation], "more elements")
	require.Equal(t, sent, message.GetData())
}

// An event's annotations declare more entries than they have.
func TestNormalize_IncompleteAnnotations(t *testing.T) {
	t.Parallel()
	const lastByteOfCount = 11
	sent := event(t, "", data("x"))
	sent[lastByteOfCount] += 2

	replacement, changed := normalize(sent)
	require.True(t, changed)

	var message amqp.Message
	require.NoError(t, message.UnmarshalBinary(replacement))
	require.Equal(t, int64(7), message.Annotations[sequenceNumber])
	require.Contains(t, message.Annotations[Annotation], "more elements")
	require.Equal(t, sent, message.GetData())
}

// The SDK's decoder accepts all messages that isPlain accepts, and all converted ones.
func FuzzMessage(f *testing.F) {
	for _, message := range ordinary(f) {
		if len(message) < 2000 {
			f.Add(message)
		}
	}
	f.Add(event(f, decimal7, properties(entry(f, "a", list), entry(f, "b", anArray)), data("x")))
	f.Fuzz(func(t *testing.T, message []byte) {
		if isPlain(message) {
			require.NoError(t, try(message))
		}
		if replacement, changed := normalize(message); changed {
			require.NoError(t, try(replacement))
		}
	})
}

// All input passes through without a panic, even if it is not AMQP.
func FuzzConn(f *testing.F) {
	f.Add([]byte("AMQP\x03\x01\x00\x00HTTP/1.1 400 Bad Request\r\n\r\n"))
	f.Add(frames([]byte("\x00\x53\x74\xc1\x09\x02\xa1\x01a\x73\x00\x00\x00\x41"), 1, 5))
	f.Fuzz(func(t *testing.T, stream []byte) {
		here, there := net.Pipe()
		go func() {
			_, _ = there.Write(stream)
			_ = there.Close()
		}()
		if _, err := io.ReadAll(Wrap(here)); err != nil && !errors.Is(err, io.ErrClosedPipe) {
			t.Error(err)
		}
	})
}

func BenchmarkIsPlain(b *testing.B) {
	usual := event(b, "a1016b", properties(entry(b, "n", "5501"), entry(b, "id", aUUID)), data("x"))
	for b.Loop() {
		if !isPlain(usual) {
			b.Fatal("not plain")
		}
	}
}
