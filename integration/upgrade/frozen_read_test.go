package upgrade

import (
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/upgrade/internal/program"
	"github.com/tenure-go/tenure/internal/record"
)

// Readers ignore unknown fields, so a record is valid even if this version has renamed or dropped one. This test
// therefore encodes what this version has read, and looks for each stored field in the result.
func TestFrozen_RecordsAreReadWhole(t *testing.T) {
	t.Parallel()

	forEachSet(t, func(t *testing.T, set frozenSet, c *cluster) {
		stored := set.records(t)
		r := newReading(c, stored)

		for key, kv := range stored {
			// The pages of a set count as fields of its head.
			if isPage(stored, key) {
				continue
			}

			want := decode[object](t, kv.Value)
			if want["partitions"] != nil {
				mergePages(t, want, stored.pagedSet(t, key))
			}

			for _, field := range unreadFields(key, want) {
				delete(want, field)
			}

			assert.Empty(t, lostFields("", want, decode[object](t, r.encode(kv))), key)
		}
	})
}

func TestFrozen_NothingIsCorrupt(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // Doctor watches the owners for eight seconds.
	t.Parallel()

	forEachSet(t, func(_ *testing.T, _ frozenSet, c *cluster) { c.requireNothingCorrupt(current) })
}

func TestFrozen_StoreListsCheckpointsAndOwners(t *testing.T) {
	t.Parallel()

	forEachSet(t, func(t *testing.T, _ frozenSet, c *cluster) {
		store, err := etcdstore.NewCheckpointStore(t.Context(), c.etcd, nil)
		require.NoError(t, err)
		defer func() { require.NoError(t, store.Close(t.Context())) }()

		// Each name and each position comes back as the program has passed it.
		checkpoints, err := store.ListCheckpoints(t.Context(), parseGroup(t, storeGroup))
		require.NoError(t, err)

		positions := make(map[string]tenure.Position)
		for _, checkpoint := range checkpoints {
			positions[checkpoint.PartitionID] = checkpoint.Position
		}

		require.Equal(t, program.EdgeCases, positions)

		// The program is still the owner.
		ownerships, err := store.ListOwnership(t.Context(), parseGroup(t, storeGroup))
		require.NoError(t, err)
		require.Len(t, ownerships, len(program.EdgeCases))

		for _, ownership := range ownerships {
			require.Equal(t, "sdk-1", ownership.OwnerID)
		}
	})
}

func isPage(stored records, key string) bool {
	slash := strings.LastIndexByte(key, '/')
	_, err := strconv.Atoi(key[slash+1:])

	return err == nil && stored[key[:slash]] != nil
}

// mergePages turns the head of a set into the record that it would be without pages.
func mergePages(t *testing.T, head object, set pagedSet) {
	t.Helper()

	delete(head, "pages")
	head["partitions"] = decode[any](t, record.Encode(set.Partitions))

	if len(set.Loads) > 0 {
		head["loads"] = decode[any](t, record.Encode(set.Loads))
	}
}

// unreadFields returns the fields of a record that this test cannot find in what a reader returns.
func unreadFields(key string, value object) []string {
	_, name, _ := splitKey(key)

	switch {
	case strings.HasPrefix(name, "grace/"):
		return []string{"seconds"} // Readers only require that it exists.
	case name == "control/changes":
		return []string{"write_id"} // Only its writer looks for it.
	case name == "control/partitions" && value["partial"] != nil:
		return []string{"partitions"} // Readers must not use them.
	case strings.HasPrefix(key, program.LockPrefix):
		return []string{"lock", "holds_over"} // They stay inside package lease.
	default:
		return nil
	}
}
