package validate

import (
	"fmt"
	"slices"
	"unicode/utf8"

	"github.com/tenure-go/tenure"
)

// MaxIDBytes is the length of the longest ID that a source may list. Its records fit even if each byte is escaped.
const MaxIDBytes = 32 << 10

// IsInvalidID reports whether a source may not list an ID. [strings.Split] returns an empty one for an empty string,
// some file names are not UTF-8, and a document can land in the wrong column.
//
// Calls that address stored records use [Problems.Name] instead, so that operators can reach those with longer IDs.
func IsInvalidID(id string) bool { return id == "" || len(id) > MaxIDBytes || !utf8.ValidString(id) }

// IDs returns the valid IDs of a source's list, and an error for the first invalid one. It does not modify the list.
func IDs(ids []string) (valid []string, err error) {
	first := slices.IndexFunc(ids, IsInvalidID)
	if first < 0 {
		return ids, nil
	}

	id := ids[first]
	want := "valid UTF-8 (escape other bytes, for example with url.PathEscape)"

	switch {
	case id == "":
		want = "a name (to list no partitions, return an empty list)"
	case len(id) > MaxIDBytes:
		want = fmt.Sprintf("at most %d KiB", MaxIDBytes>>10)
	}

	return slices.DeleteFunc(slices.Clone(ids), IsInvalidID),
		&tenure.ArgumentError{Field: fmt.Sprintf("partitions[%d]", first), Value: id, Want: want}
}
