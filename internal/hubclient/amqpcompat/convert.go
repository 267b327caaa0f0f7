package amqpcompat

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"time"
)

// convert returns a message in which unsupported values and the partition key are replaced by text. The sizes in the
// message must be valid.
func convert(message []byte) []byte {
	var converted []byte
	for len(message) > 0 {
		kind, descriptor, value, rest := section(message)
		if kind == sectionMessageAnnotations {
			value = withKeyAsText(value)
		}

		converted = append(append(converted, descriptor...), convertValue(value)...)
		message = rest
	}

	return converted
}

// withKeyAsText returns the annotations with the partition key as text. A missing key becomes an empty one.
func withKeyAsText(annotations []byte) []byte {
	var converted []byte
	count := 0
	for key, value := range entries(annotations) {
		if string(textIn(key)) == partitionKey {
			value = textValue(keyText(value))
		}

		converted = append(append(converted, key...), value...)
		count += 2
	}

	return compound(codeMap32, count, converted)
}

// keyText returns a value as human-readable text.
func keyText(value []byte) string {
	decoded, err := decodeValue(convertValue(value))
	if err != nil {
		return hex.EncodeToString(value)
	}

	switch value := decoded.(type) {
	case nil:
		return ""
	case []byte:
		return string(value)
	case time.Time:
		return value.UTC().Format(time.RFC3339Nano)
	default:
		return fmt.Sprint(value)
	}
}

// convertValue returns a value in a form that the SDK supports. The sizes in the value must be valid.
func convertValue(value []byte) []byte {
	if text, unsupported := textOf(value[0], value[1:]); unsupported {
		return textValue(text)
	}

	isArray := isArrayCode(value[0])
	count := 0
	var converted []byte
	for part := range parts(value) {
		// All elements of an array have the same type, so the first one decides.
		if _, unsupported := textOf(part[0], part[1:]); isArray && !unsupported {
			return value
		}

		converted = append(converted, convertValue(part)...)
		count++
	}

	switch {
	case count == 0:
		return value
	case value[0] == codeDescribed:
		return append([]byte{codeDescribed}, converted...)
	case isMap(value):
		return compound(codeMap32, count, converted)
	}

	// The SDK supports the texts in a list, but not in an array.
	return compound(codeList32, count, converted)
}

// compound returns a list or a map with the given number of values.
func compound(code byte, count int, values []byte) []byte {
	head := binary.BigEndian.AppendUint32([]byte{code}, uint32(4+len(values)))   //nolint:gosec // A few megabytes.
	return append(binary.BigEndian.AppendUint32(head, uint32(count)), values...) //nolint:gosec // Less than the size.
}

func textValue(text string) []byte {
	head := binary.BigEndian.AppendUint32([]byte{codeString32}, uint32(len(text))) //nolint:gosec // As above.
	return append(head, text...)
}
