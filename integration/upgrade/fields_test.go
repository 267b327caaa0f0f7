package upgrade

import (
	"bytes"
	"encoding/json"
	"fmt"
	"reflect"
	"testing"

	"github.com/stretchr/testify/require"
)

// object is a JSON object.
type object = map[string]any

// decode decodes JSON without rounding its numbers.
func decode[T any](t *testing.T, text []byte) (value T) {
	t.Helper()

	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	require.NoError(t, decoder.Decode(&value), "%s", text)

	return value
}

// lostFields describes the values of want that got lacks or has changed. Further fields in got are fine, because a
// later version may add them.
func lostFields(path string, want, got any) (lost []string) {
	switch want := want.(type) {
	case object:
		if got, ok := got.(object); ok {
			for name, value := range want {
				lost = append(lost, lostFields(path+"."+name, value, got[name])...)
			}

			return lost
		}
	case []any:
		if got, ok := got.([]any); ok && len(got) == len(want) {
			for i, value := range want {
				lost = append(lost, lostFields(fmt.Sprintf("%s[%d]", path, i), value, got[i])...)
			}

			return lost
		}
	}

	if reflect.DeepEqual(want, got) {
		return nil
	}

	return []string{fmt.Sprintf("%s is %.200s, want %.200s", path, fmt.Sprint(got), fmt.Sprint(want))}
}
