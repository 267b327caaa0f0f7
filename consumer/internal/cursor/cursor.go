// Package cursor encodes the cursors of jobs as JSON, and rejects those that would not survive a round trip. A cursor
// that loses a field makes its part repeat the same step forever.
package cursor

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"fmt"
	"strings"
)

// maxBytes limits an encoded cursor, which is written after each step.
const maxBytes = 64 << 10

// Encode returns a cursor as JSON. The type must have passed [Check].
func Encode[C any](cursor *C) (string, error) {
	text, err := json.Marshal(cursor)
	switch {
	case err != nil:
		return "", fmt.Errorf("encode the cursor: %w", err)
	case len(text) > maxBytes:
		return "", fmt.Errorf("the cursor has %d bytes as JSON, want at most %d", len(text), maxBytes)
	case hasInvalidUTF8(cursor, text):
		return "", fmt.Errorf("the cursor %.200s has a string that is not valid UTF-8: use []byte for binary keys", text)
	}

	return string(text), nil
}

// hasInvalidUTF8 reports whether json.Marshal has silently replaced invalid UTF-8 by U+FFFD, in encoding cursor as
// text.
func hasInvalidUTF8(cursor any, text []byte) bool {
	if !bytes.Contains(text, []byte("\ufffd")) {
		return false
	}

	// Only a strict encoder can tell a replacement from a real U+FFFD. It cannot see a replacement that the cursor's own
	// MarshalJSON has made.
	_, err := jsonv2.Marshal(cursor, json.DefaultOptionsV1(), jsontext.AllowInvalidUTF8(false))
	return err != nil
}

// Decode is the inverse of [Encode]. It returns the zero value if text is empty. It rejects unknown fields, because
// otherwise a part would start over after a field is renamed.
func Decode[C any](text string) (*C, error) {
	cursor := new(C)
	if text == "" {
		return cursor, nil
	}

	decoder := json.NewDecoder(strings.NewReader(text))
	decoder.DisallowUnknownFields()

	// Only a decoder can reject unknown fields, but it ignores what follows the first value. Unmarshal rejects that.
	err := json.Unmarshal([]byte(text), new(json.RawMessage))
	if err == nil {
		err = decoder.Decode(cursor)
	}

	if err != nil {
		return nil, fmt.Errorf("the stored cursor %.200s is not the JSON of a %T: %w", text, *cursor, err)
	}

	return cursor, nil
}
