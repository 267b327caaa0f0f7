package cursor

import (
	"database/sql"
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"math/big"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

type (
	key  struct{ ID int64 }
	tree struct{ Children []*tree }

	// oneWay can be encoded, but not decoded.
	oneWay struct{}

	// token has the methods of encoding/json/v2, which encoding/json calls too.
	token struct{ next int }

	// lenient has only a method that decodes it.
	lenient struct{ Name string }

	// appended is a key of a map that has no MarshalText.
	appended struct{ text string }
)

func (*lenient) UnmarshalJSONFrom(d *jsontext.Decoder) error { return d.SkipValue() }

func (a appended) AppendText(to []byte) ([]byte, error) { return append(to, a.text...), nil }

func (a *appended) UnmarshalText(text []byte) error {
	a.text = string(text)
	return nil
}

func (t token) MarshalJSONTo(to *jsontext.Encoder) error { return jsonv2.MarshalEncode(to, t.next) }

func (t *token) UnmarshalJSONFrom(d *jsontext.Decoder) error {
	return jsonv2.UnmarshalDecode(d, &t.next)
}

func (oneWay) MarshalText() ([]byte, error) { return nil, nil }

func TestCheck_AcceptsLosslessTypes(t *testing.T) {
	for i, problems := range [][]string{
		Check[int64](), Check[string](), Check[[]byte](), Check[struct{}](), Check[*time.Time](), Check[tree](),
		Check[map[int][]key](), Check[map[time.Time]*big.Int](), Check[json.RawMessage](), Check[struct{ time.Time }](),
		Check[json.Number](), Check[token](), Check[map[appended]int](),
		Check[struct {
			key

			_    struct{}
			At   time.Time `json:"at,omitzero"`
			Sum  big.Int
			Name sql.NullString
		}](),
	} {
		require.Empty(t, problems, "type %d", i)
	}
}

func TestCheck_RejectsLossyTypes(t *testing.T) {
	for want, problems := range map[string][]string{
		"cursor.id is not exported":        Check[struct{ id int }](),
		"cursor.Keys[].id is not exported": Check[*struct{ Keys map[string]struct{ id int } }](),
		"cursor.key is not exported":       Check[struct{ *key }](),
		"cursor[].neg is not exported":     Check[map[string]big.Int](),
		"cursor.ID is an interface":        Check[struct{ ID any }](),
		"cursor[] is a func()":             Check[[]func()](),
		"cursor has keys of type float64":  Check[map[float64]int](),
		"cursor has a method that encodes": Check[oneWay](),
		`cursor.ID has the tag json:"-"`: Check[struct {
			ID int `json:"-"`
		}](),
		"cursor embeds time.Time": Check[struct {
			time.Time

			ID int
		}](),
		"cursor embeds cursor.lenient": Check[struct {
			lenient

			ID int
		}](),
		"cursor's key embeds cursor.appended": Check[map[struct {
			appended

			ID int
		}]int](),
		"cursor embeds json.Number": Check[struct {
			json.Number

			ID int
		}](),
		"cursor.key.ID and cursor.ID have the same name": Check[struct {
			key

			ID int
		}](),
	} {
		require.Contains(t, strings.Join(problems, "\n"), want)
	}
}

func TestEncode_RoundTripsOrRejects(t *testing.T) {
	for _, value := range []string{"", "a\"b", "\ufffd", `\ufffd`, `\\ufffd`} {
		text, err := Encode(&value)
		require.NoError(t, err, value)
		decoded, err := Decode[string](text)
		require.NoError(t, err)
		require.Equal(t, value, *decoded)
	}
	for value, want := range map[string]string{
		"\xff": "not valid UTF-8", "\\\xff": "not valid UTF-8", strings.Repeat("x", maxBytes): "want at most",
	} {
		_, err := Encode(&value)
		require.ErrorContains(t, err, want)
	}
	for _, text := range []string{`{"Renamed":7}`, `{"ID":7} {}`, `7`, `{"ID":`} {
		_, err := Decode[key](text)
		require.ErrorContains(t, err, "is not the JSON of a cursor.key", text)
	}
}
