package groups

import (
	"context"
	"errors"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcd/txn"
	"github.com/tenure-go/tenure/internal/groups/paged"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/validate"
)

// ErrTooManyPartitions means that a group's list of partitions, or a page of it, would exceed etcd's maximum request
// size.
var ErrTooManyPartitions = errors.New("too many partitions for one record")

// listHead is the head of a group's list of partitions, which is a paged set.
type listHead struct {
	Partitions []string `json:"partitions"`
	Pages      int      `json:"pages,omitzero"`

	// Digest is that of a list with pages, see [DigestPartitions]. It is empty between two transactions of a change.
	Digest string `json:"digest,omitzero"`

	// Partial means that a new list needs further transactions. Until then the group counts as having none. Otherwise
	// the rest of its partitions would look as if they had been added later, or removed.
	Partial bool `json:"partial,omitzero"`
}

func decodeListHead(value []byte) (listHead, error) {
	if err := record.CheckFormat(value); err != nil {
		return listHead{}, err
	}

	head, err := record.DecodeWith[listHead](controlPartitions, value)
	if err != nil {
		return listHead{}, err
	}

	if slices.Contains(head.Partitions, "") {
		return listHead{}, &tenure.RecordError{
			Field: controlPartitions, Value: string(value), Err: errors.New("an id is empty"),
		}
	}

	slices.Sort(head.Partitions)
	head.Partitions = slices.Compact(head.Partitions)

	return head, nil
}

// EncodePartitions encodes a list of partitions that has no pages.
func EncodePartitions(ids []string) []byte { return record.Encode(listHead{Partitions: ids}) }

// storedList is a group's list of partitions at one revision. The zero value means that the group has none.
type storedList struct {
	ids      []string // in byte order; nil if there is no list, or only a partial one
	set      paged.Set
	revision int64 // the head's ModRevision
}

// decodeList decodes the records of a list. The error is a [*tenure.RecordError] for the head.
func decodeList(records *paged.Records) (storedList, error) {
	if records.Head == nil {
		return storedList{}, nil
	}

	head, err := decodeListHead(records.Head.Value)
	if err != nil {
		return storedList{}, record.Corrupt(records.Head, err)
	}

	set, err := records.Set(paged.Page{Partitions: head.Partitions}, head.Pages)
	if err != nil {
		return storedList{}, record.Corrupt(records.Head, err)
	}

	list := storedList{set: set, revision: records.Head.ModRevision}
	if !head.Partial {
		list.ids = set.Union().Partitions
	}

	// Suppose that another client has put an older version of a page. Members trust the digest, so they would never add
	// its missing partitions again, and those would look removed.
	if head.Digest != "" && head.Digest != DigestPartitions(list.ids) {
		problem := &tenure.RecordError{Field: "digest", Value: head.Digest, Err: errors.New("the pages have another")}
		return storedList{}, record.Corrupt(records.Head, problem)
	}

	return list, nil
}

// listChange is a change of a group's list.
type listChange struct {
	from storedList
	to   []string // in byte order
	size paged.Size

	// conditions are further compares for each transaction.
	conditions []clientv3.Cmp
}

// changeList writes a change. For its results, see changeSet.
func (s *Store) changeList(ctx context.Context, group tenure.Group, c listChange) (isComplete bool, _ error) {
	return s.changeSet(ctx, setChange{
		key:        s.Session.Keys.Control(group, controlPartitions),
		from:       c.from.set,
		revision:   c.from.revision,
		to:         c.to,
		size:       c.size,
		conditions: c.conditions,
		encodeHead: func(after paged.Set, isLast bool) []byte {
			head := listHead{Partitions: after.Head.Partitions, Pages: len(after.Pages)}

			if !isLast {
				head.Partial = c.from.ids == nil
			} else if head.Pages > 0 {
				head.Digest = DigestPartitions(c.to)
			}

			return record.Encode(head)
		},
	})
}

// List reads and changes a group's list of partitions. It keeps a copy, so that a read transfers only the pages that
// have changed. Only one goroutine may use it at a time.
type List struct {
	store  *Store
	group  tenure.Group
	size   paged.Size
	reader *paged.Reader

	// The result of the latest read.
	hasCopy   bool // there has been one
	isCurrent bool // it came after our latest write
	stored    storedList
	corrupt   error
}

// NewList returns a group's list, without reading it. size applies to the pages that it writes.
func (s *Store) NewList(group tenure.Group, size paged.Size) *List {
	key := s.Session.Keys.Control(group, controlPartitions)
	return &List{store: s, group: group, size: size, reader: paged.NewReader(s.Session, key)}
}

// Read returns the partitions in byte order. The caller must not modify them. They are nil until the first member has
// joined, or "tenure serve --start latest" or [Store.Start] has started the group. If all have left, they are empty.
//
// Errors: [tenure.ErrInvalidArgument] before any request is sent; [tenure.ErrCorruptRecord] if the list cannot be
// decoded, or a page is missing; [tenure.ErrClosed]; ctx's error; [tenure.ErrPermissionDenied].
func (l *List) Read(ctx context.Context) ([]string, error) {
	if err := validate.Group(l.group).Err(); err != nil {
		return nil, err
	}

	ctx, leave, err := l.store.Session.Enter(ctx)
	if err != nil {
		return nil, err
	}
	defer leave()

	changed, err := l.reader.Read(ctx)
	if err != nil {
		return nil, err
	}

	if changed {
		l.stored, l.corrupt = decodeList(&l.reader.Records)
	}

	l.hasCopy = true
	l.isCurrent = true

	return l.stored.ids, l.corrupt
}

// ReadExpecting is [List.Read] for a caller that expects the given partitions, which have this digest. For as long as
// it is right, only the head is read.
//
// In most groups, all members list the same partitions for good. If hundreds of them decoded a long list when they join
// on busy machines, many would miss the rebalance delay. And each would keep a copy.
func (l *List) ReadExpecting(ctx context.Context, expected []string, digest string) ([]string, error) {
	if l.hasCopy {
		return l.Read(ctx)
	}

	ctx, leave, err := l.store.Session.Enter(ctx)
	if err != nil {
		return nil, err
	}
	defer leave()

	found, err := l.store.Session.Txn.Record(ctx, l.store.Session.Keys.Control(l.group, controlPartitions))
	if err != nil || found == nil {
		return nil, err
	}

	head, err := decodeListHead(found.Value)
	isInHead := head.Pages == 0 && slices.Equal(head.Partitions, expected)
	isInPages := head.Pages > 0 && head.Digest == digest
	if err != nil || head.Partial || (!isInHead && !isInPages) {
		return l.Read(ctx)
	}

	// Nil would mean that there is no list.
	if expected == nil {
		return []string{}, nil
	}

	return expected, nil
}

// Add adds partitions to the list. It writes nothing if the list contains them all, as of the latest Read if there was
// one. The planner uses this list rather than its own source, because otherwise partitions would stay unowned when the
// members' sources differ.
//
// Errors: those of [List.Read], because replacing a corrupt list could lose partitions; [ErrTooManyPartitions]. After
// an error, a list with pages may have some of the partitions.
func (l *List) Add(ctx context.Context, ids []string) error { return l.add(ctx, ids, false) }

// Keep is like [List.Add], but writes the list even if it contains the partitions. If the planner is about to remove
// one of them, that fails, see [Planner.Prune].
func (l *List) Keep(ctx context.Context, ids []string) error { return l.add(ctx, ids, true) }

func (l *List) add(ctx context.Context, ids []string, alwaysWrites bool) error {
	p := validate.Group(l.group)
	p.Names("ids", "PartitionID", ids)
	if err := p.Err(); err != nil {
		return err
	}

	ctx, leave, err := l.store.Session.Enter(ctx)
	if err != nil {
		return err
	}
	defer leave()

	pause := txn.NewBackoff()
	for mustRead := !l.isCurrent || l.corrupt != nil; ; mustRead = true {
		if mustRead {
			if _, err := l.Read(ctx); err != nil {
				return err
			}
		}

		// Continue a partial list. If we started it over, two writers could keep undoing each other's pages.
		known := l.stored.ids
		if known == nil {
			known = l.stored.set.Union().Partitions
		}

		all := slices.Concat(known, ids)
		slices.Sort(all)
		all = slices.Compact(all)
		if len(all) == len(l.stored.ids) && !alwaysWrites {
			return nil
		}

		isComplete, err := l.store.changeList(ctx, l.group, listChange{from: l.stored, to: all, size: l.size})
		if isComplete || err != nil {
			l.isCurrent = false
			return err
		}

		if pause.Wait(ctx) != nil {
			return context.Cause(ctx)
		}
	}
}

// Remove removes partitions from the list as of the latest [List.Read]. It returns false if the list has changed since,
// or one of the conditions fails. A list with pages may then have lost some of the partitions.
//
// Errors: [tenure.ErrClosed]; ctx's error; [tenure.ErrPermissionDenied].
func (l *List) Remove(ctx context.Context, ids map[string]bool, conditions ...clientv3.Cmp) (isComplete bool, _ error) {
	left := slices.DeleteFunc(slices.Clone(l.stored.ids), func(id string) bool { return ids[id] })
	l.isCurrent = false

	return l.store.changeList(ctx, l.group, listChange{from: l.stored, to: left, size: l.size, conditions: conditions})
}

// ListPartitions is [List.Read] for a caller that reads the list only once.
func (s *Store) ListPartitions(ctx context.Context, group tenure.Group) ([]string, error) {
	return s.NewList(group, paged.OneRecord).Read(ctx)
}

// AddPartitions is [List.Add] for a caller that starts a group. It gives the list no pages, so it writes a new one
// completely or not at all.
func (s *Store) AddPartitions(ctx context.Context, group tenure.Group, ids []string) error {
	return s.NewList(group, paged.OneRecord).Add(ctx, ids)
}

// Without returns the ids that are not in others, which must be in byte order. ids may have any order, and keep it.
func Without(ids, others []string) []string {
	var left []string
	for _, id := range ids {
		if _, found := slices.BinarySearch(others, id); !found {
			left = append(left, id)
		}
	}

	return left
}
