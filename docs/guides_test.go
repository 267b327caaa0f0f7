package docs_test

import (
	"go/scanner"
	"go/token"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// pages returns the names of the pages that users read.
func (r repository) pages() []string {
	var pages []string
	for _, name := range slices.Sorted(maps.Keys(r.files)) {
		isForUsers := strings.HasPrefix(name, "docs/") || strings.HasPrefix(name, "deploy/")
		if isForUsers && path.Ext(name) == ".md" {
			pages = append(pages, name)
		}
	}

	return pages
}

// A reader who starts at the index finds each page there, or on a page that the index lists.
func TestGuides_AreLinkedFromIndex(t *testing.T) {
	t.Parallel()
	r := read(t)

	linksOf := func(page string) (targets []string) {
		for _, match := range regexp.MustCompile(`\]\(([^()\s#]+)`).FindAllStringSubmatch(r.files[page], -1) {
			targets = append(targets, path.Join(path.Dir(page), match[1]))
		}
		return targets
	}

	found := []string{"docs/README.md"}
	for _, listed := range linksOf("docs/README.md") {
		found = append(append(found, listed), linksOf(listed)...)
	}

	for _, name := range r.pages() {
		if !slices.Contains(found, name) {
			t.Errorf("neither docs/README.md nor a page that it lists links to %s", name)
		}
	}
}

// GitHub shows about 95 columns of a README's code block on a laptop, and up to 8 for a tab.
func TestReadme_CodeNeedsNoScrolling(t *testing.T) {
	t.Parallel()

	blocks := regexp.MustCompile("(?ms)^```.*?^```$|^    [^\n]*").FindAllString(read(t).files["README.md"], -1)
	require.NotEmpty(t, blocks)

	for line := range strings.SplitSeq(strings.Join(blocks, "\n"), "\n") {
		require.LessOrEqual(t, len(strings.ReplaceAll(line, "\t", "        ")), 90, line)
	}
}

// Each alert links to the runbook that lists it, and the runbooks list no other alerts.
func TestAlerts_LinkToTheirRunbooks(t *testing.T) {
	t.Parallel()
	r := read(t)

	listed := make(map[string]string)
	for _, name := range r.pages() {
		_, alerts, _ := strings.Cut(r.files[name], "\n**Alerts:** ")
		alerts, _, _ = strings.Cut(alerts, "\n\n")

		for _, alert := range word.FindAllString(alerts, -1) {
			require.NotContains(t, listed, alert, "%s lists it too", name)
			listed[alert] = name
		}
	}

	linked := make(map[string]string)
	for _, rule := range strings.Split(r.files["deploy/chart/files/alerts.yaml"], "- alert: ")[1:] {
		_, link, _ := strings.Cut(rule, "runbook_url: https://github.com/tenure-go/tenure/blob/main/")
		link, _, _ = strings.Cut(link, "\n")
		linked[word.FindString(rule)] = link
	}

	require.NotEmpty(t, linked)
	require.Equal(t, linked, listed)
}

// answers has each place to which a help text, an error or a log message sends its reader, with the words that the
// reader has come for.
var answers = map[string][]string{
	"docs/blob-gateway.md":                           {"tenure serve --endpoints", "## As a sidecar"},
	"docs/credentials.md":                            {"## Client certificates"},
	"docs/etcd.md#compact-etcd":                      {"--auto-compaction-mode=periodic", "two retention periods"},
	"docs/etcd.md#endpoints":                         {"kine (k3s)", "`etcd grpc-proxy`, with authentication"},
	"docs/etcd/access-control.md":                    {"etcdctl auth enable", "etcdctl role grant-permission"},
	"docs/exactly-once.md#the-version-of-the-tables": {"`tenure_identity`", "migration"},
	"docs/first-consumer.md":                         {"tenure serve --dev"},
	"docs/migration.md":                              {"tenure checkpoint import", "tenure checkpoint export"},
	"docs/operations/rename-group.md":                {"--ignore-ledger", "update tenure_stream", "host name"},
	"docs/operations/replay.md#apply-events-again":   {"--reapply", "delete from tenure_part"},
	"docs/positions.md":                              {"`sequence_number` | `offset`", "tenure checkpoint truncate"},
	"docs/reference.md":                              {"`tenure_partitions`"},
	"docs/runbooks/etcd-fills-up.md":                 {"tenure event forget", "`OnSkip`"},
	"docs/runbooks/etcd-lost.md":                     {"etcd has lost data", "group has no checkpoint", "`RESTORES`"},
	"docs/runbooks/etcd-two-clusters.md":             {"tenure doctor", "waiting for ours", "may have lost its data"},
	"docs/runbooks/stuck-partition.md":               {"tenure group stuck-after"},
	"docs/upgrading.md":                              {"needs a later version of Tenure", "## Go back"},
	"docs/wire-format.md":                            {"percent"},
	"docs/worker-protocol.md":                        {"## Descriptor 3", "workers/worker.py"},
}

// If a section moves, its old page still exists, so TestDocs_ReferencesExist does not notice the stale link.
func TestMessages_LeadToTheirAnswers(t *testing.T) {
	t.Parallel()
	r := read(t)

	named := make(map[string]bool)
	for name, text := range r.files {
		if path.Ext(name) == ".go" && !strings.HasSuffix(name, "_test.go") && !strings.HasPrefix(name, "integration/") {
			for _, link := range linksInStrings(text) {
				named[link] = true
			}
		}
	}
	require.ElementsMatch(t, slices.Collect(maps.Keys(answers)), slices.Collect(maps.Keys(named)))

	for link, texts := range answers {
		for _, text := range texts {
			if !strings.Contains(r.section(link), text) {
				t.Errorf("a message leads to %s, which does not say %q", link, text)
			}
		}
	}
}

// linksInStrings returns the pages that the string literals of a Go file name.
func linksInStrings(source string) (links []string) {
	var s scanner.Scanner
	s.Init(token.NewFileSet().AddFile("", -1, len(source)), []byte(source), nil, 0)

	for _, kind, literal := s.Scan(); kind != token.EOF; _, kind, literal = s.Scan() {
		if kind == token.STRING {
			links = append(links, pageLink.FindAllString(literal, -1)...)
		}
	}

	return links
}

// section returns the text to which a link leads: a whole page, or the text between its heading and the next.
func (r repository) section(link string) string {
	page, anchor, _ := strings.Cut(link, "#")
	text := r.files[page]
	if anchor == "" {
		return text
	}

	sections := heading.Split(text, -1)
	for i, h := range heading.FindAllStringSubmatch(text, -1) {
		if anchorOf(h[1]) == anchor {
			return sections[i+1]
		}
	}

	return ""
}
