package amqpcompat

import (
	"encoding/binary"
	"iter"
	"math"
	"strings"
)

// Codes of the AMQP types that are handled individually. Compound types, from codeList8 on, have a size and a count.
// These take one byte each if the code's high nibble is even, and otherwise four.
const (
	codeDescribed  = 0x00
	codeTrue       = 0x41
	codeSmallUlong = 0x53
	codeUlong      = 0x80
	codeBoolean    = 0x56
	codeChar       = 0x73
	codeDecimal32  = 0x74
	codeDecimal64  = 0x84
	codeDecimal128 = 0x94
	codeString32   = 0xb1
	codeList8      = 0xc0
	codeList32     = 0xd0
	codeMap32      = 0xd1
	codeArray32    = 0xf0

	// texts lists the codes of strings and symbols, binaries the codes of byte strings, and simple the codes of all
	// other scalar types that the SDK supports.
	texts    = "\xa1\xa3\xb1\xb3"
	binaries = "\xa0\xb0"
	simple   = "\x40\x41\x42\x43\x44\x50\x51\x52\x53\x54\x55\x56\x60\x61\x70\x71\x72\x80\x81\x82\x83\x98"
)

func isText(value []byte) bool   { return strings.IndexByte(texts, value[0]) >= 0 }
func isBinary(value []byte) bool { return strings.IndexByte(binaries, value[0]) >= 0 }

// The codes of a compound type's short and long forms differ only in the bit 0x10.
func isMap(value []byte) bool    { return value[0]|0x10 == codeMap32 }
func isArrayCode(code byte) bool { return code|0x10 == codeArray32 }

// textIn returns the text of a string value, or nothing for other values.
func textIn(value []byte) []byte {
	switch {
	case !isText(value):
		return nil
	case value[0] < codeString32:
		return value[2:]
	}

	return value[5:]
}

// unsigned decodes an unsigned integer of up to eight bytes.
func unsigned(b []byte) (n uint64) {
	for _, digit := range b {
		n = n<<8 | uint64(digit)
	}

	return n
}

// length returns how many bytes follow the code of a value, as determined by the code's high nibble, or -1 if b is too
// short.
func length(code byte, b []byte) int {
	n := -1
	switch kind := code >> 4; {
	case kind < 0x4:
		// No type has such a code.
	case kind < 0xa:
		// A fixed width of 0, 1, 2, 4, 8 or 16 bytes.
		n = 1 << (kind - 4) / 2
	case kind%2 == 0 && len(b) >= 1:
		n = 1 + int(b[0])
	case kind%2 == 1 && len(b) >= 4:
		n = 4 + int(min(binary.BigEndian.Uint32(b), math.MaxInt32-4))
	}

	if n > len(b) {
		return -1
	}

	return n
}

// extent returns the length of the value at the start of b, or 0 if the value is incomplete.
func extent(b []byte) int {
	// A described value is codeDescribed, a descriptor, and then a value, which may itself be described.
	at := 0
	isDescriptor := false
	for at < len(b) {
		if b[at] == codeDescribed && !isDescriptor {
			at++
			isDescriptor = true
			continue
		}

		n := length(b[at], b[at+1:])
		if n < 0 {
			return 0
		}

		at += 1 + n
		if !isDescriptor {
			return at
		}

		isDescriptor = false
	}

	return 0
}

// spareElements is the maximum number of array elements that take no bytes, as in arrays of only true or only 0.
const spareElements = 1 << 10

// parts iterates over the values in a described value, a list, a map or an array. If the value does not have the sizes
// that it declares, the last part is nil.
func parts(value []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		code := value[0]
		if code != codeDescribed && code < codeList8 {
			return
		}

		left, count := contents(value)
		if count < 0 {
			yield(nil)
			return
		}

		if isArrayCode(code) {
			yieldElements(left, count, yield)
			return
		}

		for range count {
			n := extent(left)
			if n == 0 {
				yield(nil)
				return
			}

			if !yield(left[:n]) {
				return
			}

			left = left[n:]
		}

		if len(left) > 0 {
			yield(nil)
		}
	}
}

// contents returns the bytes that follow the header of a described or compound value, and the number of parts that it
// declares. count is negative if the header is incomplete.
func contents(value []byte) (body []byte, count int) {
	isShortForm := value[0]>>4%2 == 0

	switch {
	case value[0] == codeDescribed:
		return value[1:], 2
	case isShortForm && len(value) >= 3:
		return value[3:], int(value[2])
	case !isShortForm && len(value) >= 9:
		return value[9:], int(binary.BigEndian.Uint32(value[5:]))
	}

	return nil, -1
}

// yieldElements is [parts] for the body of an array, which has one code for all its elements. Each part is a copy of an
// element with that code in front.
func yieldElements(body []byte, count int, yield func([]byte) bool) {
	// If the elements take no bytes, nothing else would keep a short array from declaring billions of them.
	if len(body) == 0 || count > len(body)+spareElements {
		yield(nil)
		return
	}

	code := body[0]
	left := body[1:]
	for range count {
		n := length(code, left)
		if n < 0 {
			yield(nil)
			return
		}

		if !yield(append([]byte{code}, left[:n]...)) {
			return
		}

		left = left[n:]
	}

	if len(left) > 0 {
		yield(nil)
	}
}

// entries iterates over the keys and values of a map. If the map does not have the sizes that it declares, the last
// value is nil, and the last key may be too.
func entries(value []byte) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, value []byte) bool) {
		var key []byte
		for part := range parts(value) {
			if key == nil && part != nil {
				key = part
				continue
			}

			if !yield(key, part) {
				return
			}

			key = nil
		}

		if key != nil {
			yield(key, nil)
		}
	}
}

// maxDepth is the maximum nesting of values.
const maxDepth = 32

// isComplete reports whether a value and its parts have the sizes that they declare. Decoding such a value takes memory
// proportional to its length.
func isComplete(value []byte, depth int) bool {
	if value == nil || depth > maxDepth {
		return false
	}

	for part := range parts(value) {
		if !isComplete(part, depth+1) {
			return false
		}
	}

	return true
}
