package supervise

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestOwnParts_AllowOnlyTheirLike(t *testing.T) {
	t.Parallel()

	for name, test := range map[string]struct{ own, allowed, refused []string }{
		"names": {
			own:     []string{"a.csv", ".listed"},
			allowed: []string{"b.csv", ".listed", "may/b.csv", "./b.csv", "report (1).csv", "a..b"},
			refused: []string{"../b", "may/../../b", "..", ".", "/", "/b", "-b", ".hidden", "may/.hidden/b", "http://h/b"},
		},
		"names with a colon": {
			own:     []string{"a.csv", "tenant:41", "data:41"},
			allowed: []string{"report-12:30.csv", "2027-01-04T12:30:00.json", "tenant:42", "data:42", "profile:b", "may/file:b"},
			refused: []string{"file:/srv/b.csv", "FILE:b.csv", " file:b.csv", "http:example.com", "s3:/bucket/b.csv"},
		},
		"names with a colon in a folder": {
			own:     []string{"/inbox/a.csv", "s3://bucket/in/a.csv"},
			allowed: []string{"/inbox/Data: Q1, Q2.csv", "/inbox/file:17", "s3://bucket/in/file:17"},
		},
		"names that a parser of URLs changes": {
			own:     []string{"a.csv"},
			allowed: []string{" b.csv", `may\b.csv`},
			refused: []string{" /b.csv", " ../b.csv", `\b.csv`, `may\..\..\b.csv`, "\t.hidden", "%2e%2E/b.csv"},
		},
		"escapes in names": {
			own:     []string{"a.csv"},
			allowed: []string{"b%2Ecsv", "50%.csv", "%2Fmay%2Fb.csv", "https%3A%2F%2Fexample.com%2Fb"},
			refused: []string{"x%2F..%2F..%2Fb.csv", "%2e%2e%5cb.csv"},
		},
		"URLs with one slash": {
			own:     []string{"file:/inbox/a.csv"},
			allowed: []string{"file:/inbox/b.csv"},
			refused: []string{"file:/other/b.csv", "file:/inbox/%2ehidden", "b.csv"},
		},
		"relative paths in a hidden folder": {
			own:     []string{".inbox/a.csv"},
			allowed: []string{".inbox/b.csv", "may/b.csv"},
			refused: []string{".inbox/.hidden", ".inbox/..", ".other/b.csv"},
		},
		"absolute paths": {
			own:     []string{"/inbox/may/a.csv"},
			allowed: []string{"/inbox/may/b.csv"},
			refused: []string{"/inbox/june/b.csv", "/inbox/may/../b.csv", "/inbox/may/..", "/inbox/may/.hidden", "b.csv"},
		},
		"numbers": {
			own:     []string{"0", "1"},
			allowed: []string{"2", "007"},
			refused: []string{"two", "2 2", "-2", "2/"},
		},
		"escapes in URLs": {
			own:     []string{"https://example.com/may/a"},
			allowed: []string{"https://example.com/may/a%20b"},
			refused: []string{"https://example.com/may/%2ehidden", "https://example.com/may/a%2fb", "https://example.com/may/%"},
		},
		"folders": {
			own:     []string{"/inbox/may/"},
			allowed: []string{"/inbox/june/"},
			refused: []string{"/inbox/", "/inbox/./", "/other/"},
		},
		"URLs": {
			own:     []string{"https://example.com/may/a", "https://example.org"},
			allowed: []string{"https://example.com/may/b", "https://example.org"},
			refused: []string{"https://example.com/june/b", "https://example.net/may/b", "https://example.net", "b"},
		},
	} {
		own := newOwnParts(test.own)
		for _, id := range test.allowed {
			assert.True(t, own.allow(id), "%s: %s", name, id)
		}

		for _, id := range test.refused {
			assert.False(t, own.allow(id), "%s: %s", name, id)
		}
	}
}
