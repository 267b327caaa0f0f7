package simulation

import (
	"slices"
	"strconv"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// The model reads paged sets as docs/wire-format.md describes them, without the product's code.

const (
	listKey      = "control/partitions"
	abandonedKey = "control/abandoned"
)

// pagedRecord is a head or a page.
type pagedRecord struct {
	Partitions []string `json:"partitions"`
	Pages      int      `json:"pages"`
	Partial    bool     `json:"partial"`
}

func isPage(key string) bool {
	isOfControl := strings.HasPrefix(key, listKey+"/") || strings.HasPrefix(key, abandonedKey+"/")
	isOfSet := strings.HasPrefix(key, "assignment/") || isOfControl

	return isOfSet && strings.Count(key, "/") == 2
}

// partitionsIn returns the partitions of the set with this head, in byte order.
func (g *group) partitionsIn(key string) []string {
	head := decode[pagedRecord](g.records[key])

	all := head.Partitions
	for n := range head.Pages {
		page := key + "/" + strconv.Itoa(n)
		g.pagesAreNotMissing(page)
		all = append(all, decode[pagedRecord](g.records[page]).Partitions...)
	}

	slices.Sort(all)
	return slices.Compact(all)
}

// isPartial reports whether the paged set with this head needs further transactions.
func (g *group) isPartial(key string) bool { return decode[pagedRecord](g.records[key]).Partial }

// list returns the group's list of partitions.
func (g *group) list() []string {
	if g.isPartial(listKey) {
		return nil
	}

	return g.partitionsIn(listKey)
}

// Each page that a head counts exists, wherever its writer has stopped.
func (g *group) pagesAreNotMissing(key string) {
	g.expectf(g.records[key] != "", "%s is missing", key)
}

// A transaction that changes a page also changes its head, and leaves no page behind that the head does not count.
func (g *group) pagesChangeWithHead(events []*clientv3.Event) {
	var keys []string
	for _, e := range events {
		keys = append(keys, strings.TrimPrefix(string(e.Kv.Key), g.prefix))
	}

	for _, key := range filter(keys, isPage) {
		g.expectf(slices.Contains(keys, key[:strings.LastIndex(key, "/")]), "only %v have changed", keys)
	}

	for _, key := range keys {
		if pages := filter(g.keys(key+"/"), isPage); len(pages) > 0 {
			head := g.records[key]
			g.expectf(len(pages) == decode[pagedRecord](head).Pages, "%s is %s, but has %v", key, head, pages)
		}
	}
}
