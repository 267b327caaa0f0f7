package inspect

import (
	"net/url"
	"slices"
	"strings"
)

// This file is the filter of the tables on live screens.

// The prefixes of words that select by one column.
const (
	statePrefix = "state:"
	ownerPrefix = "owner:"
)

// maxFilterWords is how many words of a filter count. Each costs a pass over all rows, and anyone can send a filter to
// the monitor.
const maxFilterWords = 20

// Searchable is what a [Filter] looks at in a row. All fields but Member are results of [Folder.Fold].
type Searchable struct {
	// These are what the row shows.
	Name, Owner, State, Details string

	// Alias is a longer form of a name in the row, which findings or alerts have. It matches only as a whole. Otherwise
	// "sync" would find all partitions of the pods tenant-sync-…, although no row shows that word.
	Alias string

	// Member is the result of [View.MemberOf].
	Member string
}

// Filter selects the rows that contain each of its words, regardless of case and accents. Two kinds of words are
// special: "state:paused" looks only at the state, and "owner:ID" selects the partitions of exactly that member. The ID
// may be percent-encoded.
type Filter struct {
	text  string // folded
	words []filterWord
}

type filterWord struct {
	text   string // folded, with its prefix
	state  string // empty unless it has that prefix
	member string // likewise
}

// ParseFilter returns the filter for what a user has typed.
func ParseFilter(typed string) Filter {
	var folder Folder
	f := Filter{text: folder.Fold(strings.TrimSpace(typed))}

	fields := strings.Fields(typed)
	for _, text := range fields[:min(len(fields), maxFilterWords)] {
		word := filterWord{text: folder.Fold(text)}

		// The user has typed a space after a prefix.
		if last := len(f.words) - 1; last >= 0 && slices.Contains([]string{statePrefix, ownerPrefix}, f.words[last].text) {
			text = f.words[last].text + text
			word.text = folder.Fold(text)
			f.words = f.words[:last]
		}

		if state, isState := strings.CutPrefix(word.text, statePrefix); isState {
			word.state = state
		}

		// The ID keeps its case.
		if _, id, _ := strings.Cut(text, ":"); strings.HasPrefix(word.text, ownerPrefix) {
			word.member = id
			if decoded, err := url.PathUnescape(id); err == nil {
				word.member = decoded
			}
		}

		f.words = append(f.words, word)
	}

	return f
}

// IsName reports whether the filter is the whole name of a row.
func (f Filter) IsName(row *Searchable) bool { return row.Name == f.text }

// Matches reports whether the filter selects a row.
func (f Filter) Matches(row *Searchable) bool {
	for _, word := range f.words {
		if !word.matches(row) {
			// A name may begin like a special word, and an alias may have spaces.
			return f.IsName(row) || row.Alias == f.text
		}
	}

	return true
}

func (w filterWord) matches(row *Searchable) bool {
	switch {
	case w.member != "":
		return row.Member == w.member
	case w.state != "" && strings.Contains(row.State, w.state):
		return true
	}

	return strings.Contains(row.Name, w.text) || strings.Contains(row.Owner, w.text) ||
		strings.Contains(row.State, w.text) || strings.Contains(row.Details, w.text) || row.Alias == w.text
}
