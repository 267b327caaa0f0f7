package groups

import (
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups/paged"
	"github.com/tenure-go/tenure/internal/record"
)

// pagedSets collects the records of a group's list and of its assignments. Each of those can be decoded only once all
// records of a revision are there, see package paged.
type pagedSets struct {
	listKey          string
	assignmentPrefix string

	list        paged.Records
	assignments map[string]*paged.Records // by owner id
}

func newPagedSets(keys record.Keys, group tenure.Group) *pagedSets {
	return &pagedSets{
		listKey:          keys.Control(group, controlPartitions),
		assignmentPrefix: keys.Key(group, record.KindAssignment, ""),
		assignments:      make(map[string]*paged.Records),
	}
}

// put puts a record, or deletes it if kv is nil. It does nothing and returns false unless that is a head or a page.
func (s *pagedSets) put(key string, kv *mvccpb.KeyValue) bool {
	if set := s.withHead(key); set != nil {
		set.Head = kv
		return true
	}

	if head, n, isPage := paged.SplitKey(key); isPage {
		if set := s.withHead(head); set != nil {
			set.PutPage(n, kv)
			return true
		}
	}

	return false
}

// withHead returns the records of the set whose head has this key, or nil if no head can have it.
func (s *pagedSets) withHead(key string) *paged.Records {
	if key == s.listKey {
		return &s.list
	}

	segment, isAssignment := strings.CutPrefix(key, s.assignmentPrefix)
	if !isAssignment {
		return nil
	}

	owner, err := record.UnescapeSegment(segment)
	if err != nil {
		return nil
	}

	if s.assignments[owner] == nil {
		s.assignments[owner] = new(paged.Records)
	}

	return s.assignments[owner]
}

// isPage reports whether a key is that of a page of a list or an assignment.
func isPage(keys record.Keys, key string) bool {
	head, _, hasNumber := paged.SplitKey(key)
	if !hasNumber {
		return false
	}

	_, kind, name, _ := keys.Parse(head)
	return kind == record.KindAssignment || (kind == record.KindControl && name == controlPartitions)
}
