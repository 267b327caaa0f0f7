//go:build integration

package surface_test

import (
	"regexp"
	"strings"
	"testing"
)

var embeds = regexp.MustCompile(`The fields of \[(\w+)\]`)

// readJSONFields returns the fields of each object in docs/json.md. Package jsondocs compares each of its tables with
// the type that the command encodes, in the tests of operatorcmd, consume and transfer.
func readJSONFields(t *testing.T, tr tree) surface {
	t.Helper()

	sections := make(map[string]string)
	for _, section := range strings.Split(tr.read(t, "docs/json.md"), "\n## ")[1:] {
		object, body, _ := strings.Cut(section, "\n")
		sections[object] = body
	}

	s := make(surface)
	for object, body := range sections {
		// A field may move between an object and the object that it embeds, because the output is the same.
		embedded := ""
		if match := embeds.FindStringSubmatch(body); match != nil {
			embedded = match[1]
		}

		for _, cells := range rowsIn(sections[embedded] + body) {
			name := strings.Trim(cells[0], "`")

			// A script may rely on a field that is never omitted, but not on its absence.
			traits := map[string]string{"type": cells[1]}
			if cells[2] == "" {
				traits["presence"] = "guaranteed"
			}

			s[key{kind: jsonField, owner: object, name: name}] = item{
				traits:  traits,
				follows: []key{{kind: jsonField, owner: embedded, name: name}},
			}
		}
	}

	s.requireAtLeast(t, 90, jsonField, tr)
	return s
}

// readLogFields returns the fields in docs/logs.md. TestLogFields_HaveDocumentedTypes compares them with the source.
func readLogFields(t *testing.T, tr tree) surface {
	t.Helper()

	s := make(surface)
	for _, cells := range rowsIn(tr.read(t, "docs/logs.md")) {
		s[key{kind: logField, name: strings.Trim(cells[0], "`")}] = item{traits: map[string]string{"type": cells[1]}}
	}

	s.requireAtLeast(t, 90, logField, tr)
	return s
}
