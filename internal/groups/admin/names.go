package admin

import (
	"context"
	"maps"
	"slices"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcd/txn"
	"github.com/tenure-go/tenure/internal/groups"
)

// skimPageSize is the number of keys in a request of [SkimKeys]. etcd counts the rest of the range for each request, so
// one request for each of a thousand small groups would take seconds.
const skimPageSize = 1000

// SkimKeys passes the keys under the store's prefix to visit, in order. visit returns the next key that is of interest,
// or "", but may still get some before that. A revision of 0 reads each page at the current one.
//
// Errors: ctx's error; [tenure.ErrPermissionDenied]; that of etcd's client if the revision is compacted.
func SkimKeys(ctx context.Context, s *groups.Store, revision int64, visit func(key string) (skipTo string)) error {
	all := prefixRange(s.Session.Keys.Prefix + "/")

	for from := all.from; ; {
		page, err := s.Session.Txn.Get(ctx, from, clientv3.WithRange(all.to), clientv3.WithRev(revision),
			clientv3.WithKeysOnly(), clientv3.WithLimit(skimPageSize))
		if err != nil {
			return err
		}

		for _, kv := range page.Kvs {
			key := string(kv.Key)
			from = max(key+"\x00", visit(key))
		}

		if !page.More {
			return nil
		}
	}
}

// ListNames returns the groups of [ListGroups], but reads only one record of each.
//
// Errors: those of [ListGroups].
func ListNames(ctx context.Context, s *groups.Store) ([]tenure.Group, error) {
	keys := s.Session.Keys

	// The last key that we see of a group is a better sample than the first, which is a long assignment.
	samples := make(map[tenure.Group]string)
	err := SkimKeys(ctx, s, 0, func(key string) string {
		group, isInGroup := keys.GroupOf(key)
		if !isInGroup {
			return ""
		}

		samples[group] = key

		return clientv3.GetPrefixRangeEnd(keys.Group(group))
	})
	if err != nil {
		return nil, err
	}

	candidates := slices.SortedFunc(maps.Keys(samples), func(a, b tenure.Group) int {
		return strings.Compare(a.String(), b.String())
	})

	return withoutForeign(ctx, s, candidates, samples)
}

// withoutForeign returns the groups that are not [groups.Snapshot].Foreign. samples has a key of each.
func withoutForeign(
	ctx context.Context, s *groups.Store, left []tenure.Group, samples map[tenure.Group]string,
) (names []tenure.Group, _ error) {
	for len(left) > 0 {
		n, found, err := s.Session.Txn.CommitFlat(ctx, len(left), func(n int) (reads txn.Cond) {
			for _, group := range left[:n] {
				reads.Then = append(reads.Then, clientv3.OpGet(samples[group]))
			}

			return reads
		})
		if err != nil {
			return nil, err
		}

		for i, group := range left[:n] {
			if sample := found.Record(i); sample == nil || !groups.IsRecord(s.Session.Keys, sample) {
				// The sample may be a group's only corrupt record.
				whole, err := Read(ctx, s, group, &WatchOptions{Checkpoints: true})
				if err != nil {
					return nil, err
				}

				if whole.Foreign {
					continue
				}
			}

			names = append(names, group)
		}

		left = left[n:]
	}

	return names, nil
}
