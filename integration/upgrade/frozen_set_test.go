package upgrade

import (
	"crypto/sha256"
	"fmt"
	"io/fs"
	"maps"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// frozenDigests has the digest of each set, by commit. Add the line that "make freeze" prints, and never change or
// remove a line: users have such data. If a test fails with a set, fix the code.
var frozenDigests = map[string]string{
	"fc765f8c": "b82bb04ec63af1185c94685fc21f3525b8ac66abc8de2d696f56feb1f8ad7656",
	"ef52f643": "bb781b1608fd43b443d4b5c0642e1888ab745e53187edde5585db628bd37051e",
}

const frozenFolder = "testdata/frozen"

// The groups of each set that tests continue.
const (
	consumerGroup     = "local/orders/billing"
	jobGroup          = "local/invoices/january"
	tenantsGroup      = "local/tenants/sync"
	controlsGroup     = "local/tenants/controlled"
	storeGroup        = "example.servicebus.windows.net/orders/store"
	lockGroup         = "local/reports/nightly"
	onceConsumerGroup = "local/orders/once"
	onceJobGroup      = "local/invoices/once"
)

// What those groups have in each set.
const (
	frozenEvents = 50 // in each partition
	frozenParts  = 12

	// The tenants before this one have departed.
	firstFrozenTenant = 3
	frozenTenants     = 270

	// Of the controlled tenants, the first two are paused, the next seven are pinned, and the last was reset.
	firstPinned       = 2
	firstUnpinned     = 9
	controlledTenants = 12

	// The exactly-once consumer was asked to apply the events after this one again. It has done so in partition 2, and
	// has yet to in partition 0.
	reappliedAfter = 39
)

// The members of the controlled tenants.
const (
	pinnedMember   = "pod-pinned"
	cordonedMember = "pod-cordoned"
	drainedMember  = "pod-drained"
)

// frozenSet is the folder of a set.
type frozenSet string

// forEachSet runs a parallel subtest for each set, with an etcd that has its records.
func forEachSet(t *testing.T, test func(t *testing.T, set frozenSet, c *cluster)) {
	t.Helper()

	for commit := range frozenDigests {
		t.Run(commit, func(t *testing.T) {
			t.Parallel()

			set := frozenSet(filepath.Join(frozenFolder, commit))
			c := newCluster(t)
			c.write(set.records(t))

			test(t, set, c)
		})
	}
}

func (s frozenSet) file(t *testing.T, name string) string {
	t.Helper()

	text, err := os.ReadFile(filepath.Join(string(s), name))
	require.NoError(t, err)

	return string(text)
}

func (s frozenSet) records(t *testing.T) records {
	t.Helper()
	return parseRecords(t, s.file(t, "records.txt"))
}

func exportFile(group string) string  { return "exports/" + fileNameOf(group) + ".jsonl" }
func journalFile(group string) string { return "journals/" + fileNameOf(group) + ".txt" }

// fileNameOf avoids colons, which a Go module's files must not have.
func fileNameOf(group string) string { return strings.NewReplacer("/", "_", ":", "_").Replace(group) }

// resume returns a fleet without processes, whose journal continues that of the set. If the group was frozen while it
// ran, its processes have crashed, and their leases have expired.
func (s frozenSet) resume(c *cluster, group string) *fleet {
	c.t.Helper()

	f := c.newFleet(group)
	f.journal.add(s.file(c.t, journalFile(group)))
	f.journal.noteCrash()

	leases := make(map[int64]bool)
	for key, kv := range c.read(f.key("")) {
		if kv.Lease != 0 && !strings.HasPrefix(key, f.key("control/")) {
			leases[kv.Lease] = true
		}
	}

	for lease := range leases {
		c.revoke(lease)
	}

	return f
}

// digest returns a checksum of the names and the contents of the set's files.
func (s frozenSet) digest(t *testing.T) string {
	t.Helper()

	var sums []byte
	require.NoError(t, fs.WalkDir(os.DirFS(string(s)), ".", func(name string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			sums = fmt.Appendf(sums, "%x  %s\n", sha256.Sum256([]byte(s.file(t, name))), name)
		}

		return err
	}))

	return fmt.Sprintf("%x", sha256.Sum256(sums))
}

// groupsWith returns the groups that have records of a kind. The kind "" stands for any.
func (r records) groupsWith(kind string) []string {
	groups := make(map[string]bool)
	for key := range r {
		if group, name, isOfGroup := splitKey(key); isOfGroup && strings.HasPrefix(name, kind) {
			groups[group] = true
		}
	}

	return slices.Sorted(maps.Keys(groups))
}

// splitKey returns the group of a key, and the rest. Tallies and locks are not below a group.
func splitKey(key string) (group, name string, isOfGroup bool) {
	rest, hasPrefix := strings.CutPrefix(key, prefix)
	segments := strings.SplitN(rest, "/", 4)
	if !hasPrefix || len(segments) < 4 || segments[0] == "*" {
		return "", "", false
	}

	return strings.Join(segments[:3], "/"), segments[3], true
}

// unescape decodes a segment of a key.
func unescape(t *testing.T, segment string) string {
	t.Helper()

	name, err := url.PathUnescape(segment)
	require.NoError(t, err)

	return name
}

func TestFrozen_SetsAreUnchanged(t *testing.T) {
	t.Parallel()

	entries, err := os.ReadDir(frozenFolder)
	require.NoError(t, err)

	found := make(map[string]string)
	for _, entry := range entries {
		if entry.IsDir() {
			found[entry.Name()] = frozenSet(filepath.Join(frozenFolder, entry.Name())).digest(t)
		}
	}

	assert.Equal(t, frozenDigests, found, "restore a set that was changed or deleted, and add the digest of a new one")
}
