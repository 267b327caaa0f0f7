package supervise

import (
	"encoding/json"
	"fmt"
	"math"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
)

// position is a position with a short text.
type position struct{ tenure.Position }

func (p position) String() string {
	var shown []string
	if p.HasSequenceNumber() {
		shown = append(shown, fmt.Sprintf("#%d", p.SequenceNumber()))
	}
	if p.Offset() != "" {
		shown = append(shown, "@"+p.Offset())
	}
	return strings.Join(shown, " ")
}

func TestParseReport_Positions(t *testing.T) {
	for line, want := range map[string]string{
		`{"sequence_number":7,"offset":"1234"}`:                 "#7 @1234",
		` { "offset" : "a b" , "sequence_number" : 0 } ` + "\r": "#0 @a b",
		`{"sequence_number":-1}`:                                "#-1",
		`{"offset":"","sequence_number":1}`:                     "#1",
		`{"done":true}`:                                         "",
		`{"done":true,"offset":"1"}`:                            "@1",
		`{"done":false,"offset":"1"}`:                           "@1",
		`{"offset":"007"}`:                                      "@007",
		`{"offset":1234}`:                                       "@1234",
		`{"offset":9007199254740991}`:                           "@9007199254740991",
		`{"offset":null,"sequence_number":1}`:                   "#1",
		`{"sequence_number":"9223372036854775807"}`:             "#9223372036854775807",
		`{"offset":"\ud83d\ude00\n"}`:                           "@😀\n",
		`{"\u006fffset":"x"}`:                                   "@x",
	} {
		p, err := parseReport([]byte(line))
		require.NoError(t, err, line)
		require.Equal(t, want, position{p.at}.String(), line)
		require.Equal(t, strings.Contains(line, "true"), p.done, line)
	}
	for line, want := range map[string]string{
		``:                                     "not valid JSON",
		`7`:                                    "not a JSON object",
		`checkpoint 7`:                         "not valid JSON",
		`[]`:                                   "not a JSON object",
		`{"sequence_number":7`:                 "not valid JSON",
		`{"sequence_number"}`:                  "not valid JSON",
		`{"offset":"1}`:                        "not valid JSON",
		`{}`:                                   "neither sequence_number nor offset",
		`{"offset":""}`:                        "neither sequence_number nor offset",
		`{"done":false}`:                       "neither sequence_number nor offset",
		`{"done":"true"}`:                      "done",
		`{"offset":null}`:                      "neither sequence_number nor offset",
		`{"offset":"1"} {}`:                    "not valid JSON",
		`{"offset":"1","offset":"2"}`:          "duplicate object member name",
		`{"Offset":"1"}`:                       `unknown field Offset`,
		`{"offset":"1","seq":2}`:               `unknown field seq`,
		`{"offset":{"a":1}}`:                   `neither a string nor an integer`,
		`{"offset":true}`:                      `neither a string nor an integer`,
		`{"offset":1.5}`:                       `not a 64-bit integer`,
		`{"offset":-0}`:                        `not a 64-bit integer`,
		`{"offset":9007199254740992}`:          `an integer beyond 2^53-1`,
		`{"offset":"\ud83d"}`:                  "invalid surrogate pair",
		`{"offset":"a\u0000b"}`:                `contains a NUL`,
		"{\"offset\":\"\xff\"}":                "invalid UTF-8",
		`{"sequence_number":1e3}`:              `not a 64-bit integer`,
		`{"sequence_number":"07"}`:             `not a decimal 64-bit integer`,
		`{"sequence_number":""}`:               `not a decimal 64-bit integer`,
		`{"sequence_number":9007199254740992}`: `an integer beyond 2^53-1`,
		`{"sequence_number":9223372036854775808}`: `not a 64-bit integer`,
	} {
		_, err := parseReport([]byte(line))
		require.ErrorContains(t, err, want, line)
		require.NotContains(t, err.Error(), "\n")
	}
}

// A parsed position has a field, and parsing its encoded form returns the same position.
func FuzzPosition(f *testing.F) {
	for _, seed := range []string{
		`{"sequence_number":7,"offset":"1234"}`, `{"offset":1}`, `{"offset":"\u0000\ud83d\ude00"}`, `{"offset":null}`,
		`{"sequence_number":"-9223372036854775808"}`, `{"offset":"1"}}`, `{"":""}`, "{\"offset\":\"\xff\"}", `{"a":[{}]}`,
		"{\"offset\":\"1\"}\r", `{"offset":"1","sequence_number":2,}`,
	} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, line []byte) {
		p, err := parseReport(line)
		if err != nil {
			require.NotContains(t, err.Error(), "\n", "it must fit into a response")
			return
		}
		require.True(t, !p.at.IsZero() || p.done)
		require.True(t, json.Valid(line))
		fields := map[string]any{"done": p.done}
		if p.at.HasSequenceNumber() {
			fields["sequence_number"] = strconv.FormatInt(p.at.SequenceNumber(), 10)
			if n := p.at.SequenceNumber(); math.Abs(float64(n)) < record.MaxSafeInteger {
				fields["sequence_number"] = n
			}
		}
		if p.at.Offset() != "" {
			fields["offset"] = p.at.Offset()
		}
		again, err := json.Marshal(fields)
		require.NoError(t, err)
		q, err := parseReport(again)
		require.NoError(t, err, string(again))
		require.Equal(t, p, q)
	})
}

// Errors with field names must be short, because logs and responses contain them.
func TestParseReport_TruncatesLongFieldNames(t *testing.T) {
	_, err := parseReport([]byte(`{"` + strings.Repeat("\u200b", 10_000) + `":1}`))
	require.ErrorContains(t, err, "unknown field")
	require.Less(t, len(err.Error()), 1024)
}
