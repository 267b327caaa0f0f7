package serve

import (
	"encoding/json"
	"os"
	"regexp"
	"testing"

	"github.com/google/jsonschema-go/jsonschema"
	"github.com/stretchr/testify/require"
)

// schema has the definitions in docs/serve-protocol.schema.json, by name.
type schema map[string]*jsonschema.Resolved

func readSchema(t *testing.T) schema {
	t.Helper()
	text, err := os.ReadFile("../../../../docs/serve-protocol.schema.json")
	require.NoError(t, err)
	var whole jsonschema.Schema
	require.NoError(t, json.Unmarshal(text, &whole))
	all := make(schema)
	for name := range whole.Defs {
		one := jsonschema.Schema{Defs: whole.Defs, Ref: "#/$defs/" + name}
		all[name], err = one.Resolve(nil)
		require.NoError(t, err, name)
	}
	return all
}

// require fails the test unless the line matches the definition.
func (s schema) require(t *testing.T, definition string, line []byte) {
	t.Helper()
	require.Contains(t, s, definition)
	var value any
	require.NoError(t, json.Unmarshal(line, &value))
	require.NoError(t, s[definition].Validate(value), "%s is not a %s", line, definition)
}

// requireResponse fails the test unless the line is a response to a call of this method.
func (s schema) requireResponse(t *testing.T, method string, line []byte) {
	t.Helper()
	s.require(t, "response", line)
	var response struct{ Result json.RawMessage }
	require.NoError(t, json.Unmarshal(line, &response))
	if response.Result != nil {
		s.require(t, method+"_result", response.Result)
	}
}

// The examples in docs/serve-protocol.md match the schema, and the schema rejects unknown parameters.
func TestSchema_MatchesDocumentedExamples(t *testing.T) {
	t.Parallel()
	s := readSchema(t)
	text, err := os.ReadFile("../../../../docs/serve-protocol.md")
	require.NoError(t, err)
	examples := regexp.MustCompile(`(?m)^(→|←) (.*)$`).FindAllSubmatch(text, -1)
	require.Len(t, examples, 8)
	for _, example := range examples {
		definition := map[string]string{"→": "request", "←": "response"}[string(example[1])]
		s.require(t, definition, example[2])
		if definition == "request" {
			_, failed := parse(example[2])
			require.Nil(t, failed)
		}
	}
	var wrong any
	require.NoError(t, json.Unmarshal(
		[]byte(`{"jsonrpc":"2.0","id":1,"method":"ping","params":{"protocol":1}}`), &wrong))
	require.Error(t, s["request"].Validate(wrong))
}
