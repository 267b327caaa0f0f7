// Package jsondocs compares docs/json.md with the types that the command encodes.
//
// It is for Tenure's own tests, and is not a supported API.
package jsondocs

import (
	"cmp"
	"os"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Page is the text of docs/json.md, by heading. The text before the first heading is under "".
type Page map[string]string

// Read reads the page. It replaces each link by its text.
func Read(tb testing.TB, path string) Page {
	tb.Helper()

	file, err := os.ReadFile(path)
	require.NoError(tb, err)

	text := regexp.MustCompile(`\[(\w+)\]\(#\w+\)`).ReplaceAllString(string(file), "$1")
	page := make(Page)
	for section := range strings.SplitSeq("\n"+text, "\n## ") {
		heading, body, _ := strings.Cut(section, "\n")
		page[heading] = body
	}

	return page
}

// field is what the page and a type must agree on.
type field struct {
	Type      string
	IsOmitted bool
}

var row = regexp.MustCompile("(?m)^\\| `(\\w+)` \\|([^|]*)\\|([^|]*)\\|")

// Require fails the test unless the section of each type lists exactly its fields. headings must include the types
// that these refer to.
func (p Page) Require(tb testing.TB, headings map[reflect.Type]string) {
	tb.Helper()

	for of, heading := range headings {
		documented := make(map[string]field)
		for _, cells := range row.FindAllStringSubmatch(p[heading], -1) {
			documented[cells[1]] = field{Type: strings.TrimSpace(cells[2]), IsOmitted: strings.TrimSpace(cells[3]) != ""}
		}

		encoded := make(map[string]field)
		for _, f := range reflect.VisibleFields(of) {
			// The fields of an embedded type are in its own section, if it has one.
			outer := of.Field(f.Index[0])
			if embedded := headings[outer.Type]; outer.Anonymous && embedded != "" {
				require.Contains(tb, p[heading], "The fields of "+embedded+", and:")
				continue
			}

			name, options, _ := strings.Cut(f.Tag.Get("json"), ",")
			if f.IsExported() && !f.Anonymous && name != "-" {
				encoded[name] = field{Type: describe(f.Type, headings), IsOmitted: strings.Contains(options, "omit")}
			}
		}

		require.Equal(tb, encoded, documented, "the fields of %v, and section %s", of, heading)
	}
}

// describe returns the page's name for a type.
func describe(of reflect.Type, headings map[reflect.Type]string) string {
	switch {
	case of == reflect.TypeFor[time.Time]():
		return "time"
	case of == reflect.TypeFor[[]byte]():
		return "string"
	case of.Kind() == reflect.Pointer:
		return describe(of.Elem(), headings)
	case of.Kind() == reflect.Slice:
		return "list of " + describe(of.Elem(), headings)
	case of.Kind() == reflect.Struct:
		return cmp.Or(headings[of], "object")
	}

	return map[string]string{
		"string": "string", "bool": "boolean", "int": "integer", "int64": "integer", "float64": "number", "interface": "any",
	}[of.Kind().String()]
}
