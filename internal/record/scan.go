package record

import (
	"bytes"
	"time"
)

// scanner is the fast path for decoding records in the form that this package writes: fields in order, no white space,
// and strings without escapes. It is four times faster than the general decoder, which handles all other records.
// Programs list hundreds of thousands of ownerships, and mirrors follow tens of thousands of checkpoints a second.
//
// Each method consumes the next field if it has the given name, and otherwise returns the zero value. The names include
// the quotation marks and the colon.
type scanner struct {
	rest     []byte
	ended    bool // the object is complete
	fallback bool // the record needs the general decoder
}

// scan returns a scanner for a record.
func scan(value []byte) scanner {
	rest, ok := bytes.CutPrefix(value, []byte("{"))
	return scanner{rest: rest, fallback: !ok}
}

// isComplete reports whether the whole record was decoded.
func (s *scanner) isComplete() bool { return s.ended && !s.fallback }

// value consumes the next field if it has this name, and returns its value: a string with its quotation marks, or
// another scalar. It returns nil if there is no such field.
func (s *scanner) value(name string) []byte {
	if len(s.rest) <= len(name) || string(s.rest[:len(name)]) != name {
		return nil
	}

	// Find the end of the value. Strings with escapes or with other bytes than printable ASCII need the general decoder.
	value := s.rest[len(name):]
	end := 0
	if value[0] == '"' {
		for end = 1; end < len(value) && value[end] != '"'; end++ {
			if !isVerbatim(value[end]) {
				s.fallback = true
				return nil
			}
		}

		end++
	} else {
		for end < len(value) && !endsValue(value[end]) {
			end++
		}
	}

	isTerminated := end < len(value) && endsValue(value[end])
	if end == 0 || !isTerminated {
		s.fallback = true
		return nil
	}

	s.ended = value[end] == '}'
	s.rest = value[end+1:]

	// A closing brace must be the last byte, and a comma must not.
	if isLastByte := len(s.rest) == 0; s.ended != isLastByte {
		s.fallback = true
	}

	return value[:end]
}

// isVerbatim reports whether a byte in a JSON string is printable ASCII that stands for itself.
func isVerbatim(c byte) bool { return ' ' <= c && c <= '~' && c != '\\' }

func endsValue(c byte) bool { return c == ',' || c == '}' }

func (s *scanner) text(name string) string {
	value := s.value(name)
	if value == nil {
		return ""
	}

	if value[0] != '"' {
		s.fallback = true
		return ""
	}

	return string(value[1 : len(value)-1])
}

func (s *scanner) time(name string) time.Time {
	const layout = `"2006-01-02T15:04:05.000000000Z"`
	value := s.value(name)
	if value == nil {
		return time.Time{}
	}

	// time.Parse also accepts other zones, an hour with one digit, and a comma as the decimal point.
	matchesLayout := len(value) == len(layout) &&
		value[0] == '"' &&
		value[len(`"2006-01-02T15`)] == ':' &&
		value[len(`"2006-01-02T15:04:05`)] == '.' &&
		value[len(layout)-len(`Z"`)] == 'Z'
	if !matchesLayout {
		s.fallback = true
		return time.Time{}
	}

	t, err := time.Parse(time.RFC3339, string(value[1:len(value)-1]))
	if err != nil {
		s.fallback = true
	}

	return t
}

// flag returns a boolean. This package omits false ones, so only true is expected.
func (s *scanner) flag(name string) bool {
	value := s.value(name)
	if value != nil && string(value) != "true" {
		s.fallback = true
	}

	return value != nil
}

// integer returns an integer that is a JSON number. Quoted integers are rare, and left to the general decoder.
func (s *scanner) integer(name string) *int64 {
	value := s.value(name)
	if value == nil {
		return nil
	}

	n, ok := ParseInteger(string(value))
	if !ok || !IsSafe(n) {
		s.fallback = true
	}

	return &n
}

func (s *scanner) offset(name string) *Offset {
	value := s.value(name)
	if value == nil {
		return nil
	}

	offset := Offset(value)
	if value[0] == '"' {
		offset = offset[1 : len(offset)-1]
	} else if !offset.isNumber() {
		s.fallback = true
	}

	return &offset
}
