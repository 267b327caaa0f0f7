package amqpcompat

import (
	"errors"
	"fmt"
	"strings"

	"github.com/Azure/go-amqp"
)

// Descriptors of a message's sections.
const (
	sectionMessageAnnotations    = 0x72
	sectionApplicationProperties = 0x74
	sectionData                  = 0x75
	sectionValue                 = 0x77
)

// Annotations of an event. The SDK requires that the partition key and the offset are text.
const (
	partitionKey   = "x-opt-partition-key"
	sequenceNumber = "x-opt-sequence-number"
	offset         = "x-opt-offset"
	enqueuedTime   = "x-opt-enqueued-time"
)

// section splits the first section off a message. It returns the section's descriptor, which identifies its kind, and
// its value, or nil if there are no more sections.
func section(message []byte) (kind uint64, descriptor, value, rest []byte) {
	n := extent(message)
	if n == 0 || message[0] != codeDescribed {
		return 0, nil, nil, nil
	}

	if message[1] != codeSmallUlong && message[1] != codeUlong {
		return 0, nil, nil, nil
	}

	begin := 1 + extent(message[1:])
	return unsigned(message[2:begin]), message[:begin], message[begin:n], message[n:]
}

// isPlain reports whether a message contains only common types, which the SDK is certain to decode. It runs for every
// event, so it copies nothing.
func isPlain(message []byte) bool {
	for len(message) > 0 {
		kind, _, value, rest := section(message)
		message = rest

		switch kind {
		case sectionData:
			if !isBinary(value) {
				return false
			}
		case sectionMessageAnnotations, sectionApplicationProperties:
			for key, value := range entries(value) {
				if !isPlainEntry(key, value) {
					return false
				}
			}

			if !isMap(value) {
				return false
			}
		default:
			return false
		}
	}

	return true
}

// isPlainEntry reports whether the SDK is certain to accept an annotation or a property.
func isPlainEntry(key, value []byte) bool {
	switch {
	case value == nil || !isText(key):
		return false
	case isText(value):
		return true
	}

	mustBeText := string(textIn(key)) == partitionKey || string(textIn(key)) == offset
	return !mustBeText && strings.IndexByte(simple, value[0]) >= 0
}

// normalize returns a replacement for a message that the SDK rejects. changed is false if the SDK accepts the message,
// or if the event cannot be identified.
func normalize(message []byte) (replacement []byte, changed bool) {
	if isPlain(message) {
		return nil, false
	}

	rejection := try(message)
	if rejection == nil {
		return nil, false
	}

	// convert relies on the sizes in the message.
	if !errors.Is(rejection, errSizes) {
		replacement = convert(message)
		if try(replacement) == nil {
			return replacement, true
		}
	}

	return undecoded(message, rejection)
}

var errSizes = errors.New("invalid sizes: a value declares more elements than it has bytes, or does not end " +
	"where its parts end")

// try decodes a message with the SDK's decoder, and checks the fields that the SDK requires.
func try(message []byte) error {
	decoded, err := decode(message)
	if err != nil {
		return err
	}

	for _, name := range []string{partitionKey, offset} {
		if value, found := decoded.Annotations[name]; found {
			if _, isText := value.(string); !isText {
				return fmt.Errorf("%s is a %T, not a string", name, value)
			}
		}
	}

	return nil
}

// decode runs the SDK's decoder, and returns its panic as an error.
func decode(message []byte) (decoded amqp.Message, rejection error) {
	// A malformed message can make the decoder run out of memory, which cannot be recovered from. So it is checked first.
	for left := message; len(left) > 0; {
		_, _, value, rest := section(left)
		if !isComplete(value, 0) {
			return decoded, errSizes
		}

		left = rest
	}

	defer func() {
		if r := recover(); r != nil {
			rejection = fmt.Errorf("the SDK's decoder panics: %v", r)
		}
	}()

	return decoded, decoded.UnmarshalBinary(message) //nolint:wrapcheck // The caller adds the context.
}

// decodeValue returns a single value as the SDK decodes it.
func decodeValue(value []byte) (any, error) {
	decoded, err := decode(append([]byte{codeDescribed, codeSmallUlong, sectionValue}, value...))
	return decoded.Value, err
}

// Annotation is the name of the annotation that holds the reason why the SDK could not decode an event.
const Annotation = "x-opt-tenure-undecoded"

// undecoded returns a placeholder that identifies the event, carries the reason, and has the original message as its
// body. ok is false if the message is not an event.
func undecoded(message []byte, reason error) (replacement []byte, ok bool) {
	event := amqp.Message{Annotations: amqp.Annotations{Annotation: reason.Error()}, Data: [][]byte{message}}
	for left := message; len(left) > 0; {
		kind, _, annotations, rest := section(left)
		left = rest
		if kind != sectionMessageAnnotations {
			continue
		}

		for key, value := range entries(annotations) {
			// The message was rejected, so its annotations may end where a key should be.
			if key == nil {
				break
			}

			switch name := string(textIn(key)); name {
			case sequenceNumber, offset, enqueuedTime:
				// The service sets these, not the producer, so they can be decoded even if the rest cannot.
				event.Annotations[name], _ = decodeValue(value)
			}
		}
	}

	replacement, err := event.MarshalBinary()
	isEvent := event.Annotations[sequenceNumber] != nil

	return replacement, err == nil && isEvent && try(replacement) == nil
}

// Undecodable returns the reason why the SDK could not decode an event, given its system properties, or "" if it could.
// For such an event, the body is the complete AMQP message.
func Undecodable(systemProperties map[string]any) string {
	reason, _ := systemProperties[Annotation].(string)
	return reason
}
