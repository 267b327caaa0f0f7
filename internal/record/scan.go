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

	value := s.rest[len(name):]
	i := 0
	if value[0] == '"' {
		for i = 1; i < len(value) && value[i] != '"'; i++ {
			if c := value[i]; c < ' ' || c > '~' || c == '\\' {
				s.fallback = true
				return nil
			}
		}

		i++
	} else {
		for i < len(value) && value[i] != ',' && value[i] != '}' {
			i++
		}
	}

	if i == 0 || i >= len(value) || value[i] != ',' && value[i] != '}' {
		s.fallback = true
		return nil
	}

	s.ended = value[i] == '}'
	s.rest = value[i+1:]

	// Trailing data, or an unterminated object.
	if s.ended == (len(s.rest) > 0) {
		s.fallback = true
	}

	return value[:i]
}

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
	if len(value) != len(layout) || value[0] != '"' || value[len(layout)-len(`Z"`)] != 'Z' ||
		value[len(`"2006-01-02T15`)] != ':' || value[len(`"2006-01-02T15:04:05`)] != '.' {
		s.fallback = true
		return time.Time{}
	}

	t, err := time.Parse(time.RFC3339, string(value[1:len(value)-1]))
	s.fallback = s.fallback || err != nil
	return t
}

func (s *scanner) flag(name string) bool {
	value := s.value(name)
	s.fallback = s.fallback || value != nil && string(value) != "true"
	return value != nil
}

// integer returns an integer that is a JSON number. Quoted integers are rare, and left to the general decoder.
func (s *scanner) integer(name string) *int64 {
	value := s.value(name)
	if value == nil {
		return nil
	}

	n, ok := ParseInteger(string(value))
	s.fallback = s.fallback || !ok || !IsSafe(n)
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
