//go:build integration

package surface_test

import (
	"encoding/json"
	"maps"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"sigs.k8s.io/yaml"
)

// object is a decoded object of JSON or YAML.
type object = map[string]any

// chartReader walks the chart's schema together with its defaults.
type chartReader struct {
	schema object
	found  surface
}

// readChartValues returns the chart's values by their paths. The schema rejects unknown values, so it has all of them.
func readChartValues(t *testing.T, tr tree) surface {
	t.Helper()

	var defaults object
	require.NoError(t, yaml.Unmarshal([]byte(tr.read(t, "deploy/chart/values.yaml")), &defaults))
	require.NotEmpty(t, defaults)

	r := chartReader{found: make(surface)}
	require.NoError(t, json.Unmarshal([]byte(tr.read(t, "deploy/chart/values.schema.json")), &r.schema))

	r.addProperties(t, "", r.schema, defaults)
	r.found.requireAtLeast(t, 100, chartValue, tr)

	return r.found
}

func (r chartReader) addProperties(t *testing.T, parent string, schema, defaults object) {
	t.Helper()

	properties, _ := schema["properties"].(object)
	for name, property := range properties {
		path := strings.TrimPrefix(parent+"."+name, ".")
		own := r.resolve(t, property)
		value := item{limits: r.limitsOf(t, own), follows: []key{{kind: chartValue, name: parent}}}

		if own["properties"] != nil {
			ownDefaults, _ := defaults[name].(object)
			r.addProperties(t, path, own, ownDefaults)
		} else {
			encoded, err := json.Marshal(defaults[name])
			require.NoError(t, err)

			value.traits = map[string]string{"default": string(encoded)}
		}

		r.found[key{kind: chartValue, name: path}] = value
	}
}

// resolve replaces a reference by the schema that it points to.
func (r chartReader) resolve(t *testing.T, schema any) object {
	t.Helper()

	resolved, isObject := schema.(object)
	require.True(t, isObject, "want an object as a schema, found %v", schema)

	reference, isReference := resolved["$ref"].(string)
	if !isReference {
		return resolved
	}

	target := r.schema
	for name := range strings.SplitSeq(strings.TrimPrefix(reference, "#/"), "/") {
		target, _ = target[name].(object)
	}

	require.NotNil(t, target, "the schema has no %s", reference)
	return r.resolve(t, target)
}

// limitsOf returns the keywords of a schema that reject values. Those for the elements of a list or a map get names
// such as "items.type".
func (r chartReader) limitsOf(t *testing.T, schema object) object {
	t.Helper()

	limits := maps.Clone(schema)
	for _, keyword := range []string{"properties", "title", "description", "default", "examples", "$comment"} {
		delete(limits, keyword)
	}

	for _, keyword := range []string{"items", "additionalProperties"} {
		elements, isSchema := limits[keyword].(object)
		if !isSchema {
			continue
		}

		delete(limits, keyword)
		for name, limit := range r.limitsOf(t, r.resolve(t, elements)) {
			limits[keyword+"."+name] = limit
		}
	}

	return limits
}
