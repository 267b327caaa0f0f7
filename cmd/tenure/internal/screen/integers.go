package screen

import (
	jsonv1 "encoding/json"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"fmt"
	"io"
	"iter"
	"strconv"

	"github.com/tenure-go/tenure/internal/record"
)

// WriteJSON writes a value as JSON for scripts, followed by a line break. A nil list is [] and a nil map is {}, because
// a script could not iterate over null. Without indent, the value takes one line.
func WriteJSON(w io.Writer, value any, indent bool) error {
	options := []json.Options{
		// Omit empty values and replace invalid UTF-8 as package encoding/json does.
		jsonv1.DefaultOptionsV1(),
		json.FormatNilSliceAsNull(false),
		json.FormatNilMapAsNull(false),
		json.WithMarshalers(Integers()),
		jsontext.EscapeForHTML(false),
	}

	if indent {
		options = append(options, jsontext.WithIndent("  "))
	}

	if err := json.MarshalEncode(jsontext.NewEncoder(w, options...), value); err != nil {
		return fmt.Errorf("encode: %w", err)
	}

	return nil
}

// List is a JSON array whose elements are encoded as they are yielded, so that they are never all in memory.
type List[T any] iter.Seq[T]

// MarshalJSONTo implements [json.MarshalerTo].
//
//nolint:wrapcheck // The JSON library adds the position.
func (l List[T]) MarshalJSONTo(to *jsontext.Encoder) error {
	if err := to.WriteToken(jsontext.BeginArray); err != nil {
		return err
	}

	for element := range l {
		if err := json.MarshalEncode(to, &element); err != nil {
			return err
		}
	}

	return to.WriteToken(jsontext.EndArray)
}

// Integers returns marshalers that quote the integers beyond 2^53-1, because JavaScript and jq would round them.
func Integers() *json.Marshalers {
	return json.JoinMarshalers(
		json.MarshalToFunc(func(to *jsontext.Encoder, n int64) error {
			return to.WriteValue(record.AppendInteger(to.AvailableBuffer(), n))
		}),
		json.MarshalToFunc(func(to *jsontext.Encoder, n uint64) error {
			if n > record.MaxSafeInteger {
				return to.WriteToken(jsontext.String(strconv.FormatUint(n, 10)))
			}

			return to.WriteToken(jsontext.Uint(n))
		}),
	)
}
