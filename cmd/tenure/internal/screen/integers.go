package screen

import (
	"bytes"
	"io"
	"strconv"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"

	"github.com/tenure-go/tenure/internal/record"
)

// QuotingIntegers returns a writer that quotes the integers in JSON that are beyond 2^53-1, because JavaScript and jq
// would round them. Each write must consist of complete JSON values.
func QuotingIntegers(w io.Writer) io.Writer { return quoting{to: w} }

type quoting struct{ to io.Writer }

func (q quoting) Write(text []byte) (int, error) {
	if _, err := q.to.Write(QuoteIntegers(text)); err != nil {
		return 0, err //nolint:wrapcheck // It is the writer's own error.
	}

	return len(text), nil
}

// QuoteIntegers returns JSON in which the integers beyond 2^53-1 are strings. All other bytes are unchanged.
func QuoteIntegers(text []byte) []byte {
	decoder := jsontext.NewDecoder(bytes.NewBuffer(text), jsontext.AllowDuplicateNames(true))
	var quoted []byte
	copied := 0

	for {
		token, err := decoder.ReadToken()
		if err != nil {
			return append(quoted, text[copied:]...)
		}

		if token.Kind() != jsontext.KindNumber {
			continue
		}

		digits := token.String()
		if n, isInteger := record.ParseInteger(digits); isInteger && !record.IsSafe(n) {
			end := int(decoder.InputOffset())
			quoted = append(quoted, text[copied:end-len(digits)]...)
			quoted = record.AppendInteger(quoted, n)
			copied = end
		}
	}
}

// Integers returns marshalers that quote the integers beyond 2^53-1.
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
