package monitor

import (
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/internal/groups"
)

// This file is the address of a page, as the monitor gets it.

// query selects what a page shows.
type query struct {
	name      string // of the group, as in the address; "" for all groups
	partition string // the one that is open, or ""

	table       selection // of the groups, or of one group's partitions
	memberOrder string    // see [selection].order
}

// queryOf reads a query. People edit addresses, so a page or an order that makes no sense is the default one.
func queryOf(values url.Values) query {
	page, _ := strconv.Atoi(values.Get("page"))

	return query{
		name:      values.Get("group"),
		partition: values.Get("partition"),
		table: selection{
			filter: strings.TrimSpace(values.Get("filter")),
			order:  values.Get("sort"),
			page:   page,
		},
		memberOrder: values.Get("members"),
	}
}

// place is a group, and perhaps one of its partitions.
type place struct {
	Group     string `json:"group"` // percent-encoded
	Partition string `json:"partition,omitempty"`
}

// missing describes a group that does not exist.
type missing struct {
	Name    string   `json:"name"`
	Similar []string `json:"similar"` // see [inspect.Readable]
}

// maxComparedName is the length above which a name gets no suggestions. Comparing it with all groups would take long.
const maxComparedName = 200

// elsewhere returns the content for a query whose group does not exist under that name. As in the command, a name may
// lack its namespace. The third segment is then a partition.
func (p *Page) elsewhere(q query, named tenure.Group) content {
	all := lists.Filter(p.Groups.snapshots(), func(s *groups.Snapshot) bool { return !s.Foreign })

	// The name was valid, so it has two or three segments.
	segments := strings.SplitN(q.name, "/", 3)
	short, _ := tenure.ParseGroup(segments[0] + "/" + segments[1])

	partition := q.partition
	if len(segments) == 3 {
		// The name of the group may have been case-folded, but Acme and acme are different partitions.
		typed, _ := tenure.ParseGroup(q.name)

		partition = typed.Name
		if q.partition != "" {
			partition += "/" + q.partition
		}
	}

	fitting := lists.Filter(all, func(s *groups.Snapshot) bool {
		return strings.EqualFold(s.Group.Stream, short.Stream) && strings.EqualFold(s.Group.Name, short.Name)
	})

	switch {
	case p.Groups.has(short):
		return content{Moved: &place{Group: short.String(), Partition: partition}}
	case len(fitting) == 1:
		return content{Moved: &place{Group: fitting[0].Group.String(), Partition: partition}}
	}

	nameOf := func(s *groups.Snapshot) string { return inspect.Readable(s.Group.String()) }
	absent := &missing{Name: inspect.Readable(named.String())}

	if len(fitting) > 0 {
		absent.Similar = slices.Sorted(slices.Values(lists.Map(fitting, nameOf)))[:min(len(fitting), pageSize)]
	} else if len(absent.Name) <= maxComparedName {
		absent.Similar = inspect.Near(absent.Name, lists.Map(all, nameOf))
	}

	return content{Missing: absent}
}

// isFullName reports whether text has all three segments of a group's name, in the stored case.
func isFullName(text string, group tenure.Group) bool {
	exact, _ := tenure.ParseGroup(text)
	return exact == group && strings.Count(text, "/") == 2
}
