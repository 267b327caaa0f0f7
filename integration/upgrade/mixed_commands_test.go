//go:build integration

package upgrade

import (
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// inBothDirections runs a parallel subtest for each version's command, with members of the other version.
func inBothDirections(t *testing.T, test func(t *testing.T, c *cluster, command, members *version)) {
	t.Helper()

	for _, command := range []*version{earlier, current} {
		t.Run(command.name+"-command", func(t *testing.T) {
			t.Parallel()
			test(t, newCluster(t), command, other(command))
		})
	}
}

// runPagedTenants starts a member whose list and assignment have pages, and waits for all checkpoints.
func runPagedTenants(c *cluster, members *version) (f *fleet, listed []string) {
	c.t.Helper()

	f = c.newFleet(tenantsGroup)
	listed = tenants(0, maxUnpaged+44)

	f.list(listed)
	f.startTenants(members)
	f.awaitRecords("checkpoint/", len(listed))

	return f, listed
}

func TestMixed_CommandsReadTenants(t *testing.T) {
	t.Parallel()

	inBothDirections(t, func(_ *testing.T, c *cluster, command, members *version) {
		f, _ := runPagedTenants(c, members)

		c.requireNothingCorrupt(command)
		f.requireSameListing("member", "owner_id", "state", "partitions", "since", "instance", "weight")
		f.requireSameListing("partition", "partition", "owner_id", "since", "revision", "moving_to", "checkpoint")
		f.requireSameListing("checkpoint", "partition", "sequence_number", "offset", "owner_id", "last_modified_time")
		f.requireExportsAreExchanged(command)

		f.stopAll()
	})
}

func TestMixed_CommandsReadConsumerAndJob(t *testing.T) {
	t.Parallel()

	inBothDirections(t, func(_ *testing.T, c *cluster, command, members *version) {
		// A consumer has reported its failures, and has checkpoints with a skip, a delay and attempts.
		consumer := c.newFleet(consumerGroup)
		consumer.consumeUntilStuck(members)
		consumer.awaitRecords("report/failure/", 2)
		c.requireNothingCorrupt(command)

		consumer.stopAll()
		consumer.requireSameListing("event", "partition", "sequence_number", "offset", "error", "skipped_at")
		consumer.requireExportsAreExchanged(command)

		// A job has parts in each state.
		job := c.newFleet(jobGroup)
		job.runHalfOfJob(members)
		c.requireNothingCorrupt(command)

		job.requireSameListing("partition", "partition", "checkpoint")
		job.requireExportsAreExchanged(command)
	})
}

func TestMixed_CommandsControlMembers(t *testing.T) {
	t.Parallel()

	inBothDirections(t, func(_ *testing.T, c *cluster, command, members *version) {
		f, listed := runPagedTenants(c, members)
		reset := func(id string, flags ...string) {
			f.journal.noteReset(id, 812)
			c.tenure(command, append([]string{"checkpoint", "reset", f.group, id, "--to=sequence:812"}, flags...)...)
		}

		// A pause stops one tenant.
		c.tenure(command, "partition", "pause", f.group, listed[0])
		f.awaitBalanced(listed[1:])

		// It is reset and resumed. The journal checks that it starts at the new position.
		reset(listed[0], "--no-offset")
		c.tenure(command, "partition", "resume", f.group, listed[0])
		f.awaitBalanced(listed)

		// A forced reset restarts a running tenant.
		reset(listed[1], "--no-offset", "--force")
		f.await("the tenant has advanced from its new position", func() bool { return f.journal.position(listed[1]) == 813 })
		f.awaitBalanced(listed)

		f.stopAll()
	})
}

// If a command took the other version's list for a shorter one, it would delete the checkpoints of live tenants.
func TestMixed_DeleteRemovedSparesListedTenants(t *testing.T) {
	t.Parallel()

	inBothDirections(t, func(t *testing.T, c *cluster, command, members *version) {
		f, before := runPagedTenants(c, members)

		// Three tenants depart, and one signs up. The list is then newer than the checkpoints of the others.
		listed := tenants(3, len(before)+1)
		f.list(listed)
		f.awaitBalanced(listed)

		for _, id := range before[:3] {
			f.awaitUnlisted(id)
		}

		// The fleet stops, so no ownership protects a checkpoint.
		f.stopAll()
		c.tenure(command, "checkpoint", "delete", f.group, "--removed")

		var want []string
		for _, id := range listed {
			want = append(want, f.key("checkpoint/"+id))
		}

		left := slices.Sorted(maps.Keys(c.read(f.key("checkpoint/"))))
		require.Equal(t, len(want), len(left), "the number of checkpoints") //nolint:testifylint // Len prints them all.
		require.Equal(t, want, left)
	})
}

// requireSameListing requires that "tenure NOUN list" has the same entries in both versions. It compares only the given
// fields, because others are informational.
func (f *fleet) requireSameListing(noun string, fields ...string) {
	f.t.Helper()

	list := func(v *version) []any {
		entries := decode[[]any](f.t, []byte(f.cluster.tenure(v, noun, "list", f.group, "-o", "json")))
		require.NotEmpty(f.t, entries, "%s lists no %s", v.name, noun)

		for _, entry := range entries {
			entry, _ := entry.(object)
			maps.DeleteFunc(entry, func(field string, _ any) bool { return !slices.Contains(fields, field) })
		}

		return entries
	}

	require.Empty(f.t, lostFields(noun, list(earlier), list(current)))
}

// requireExportsAreExchanged requires that both versions export the same, and that a version imports the other's export
// in a way that the other can read.
func (f *fleet) requireExportsAreExchanged(importer *version) {
	f.t.Helper()
	c := f.cluster

	exports := map[*version]string{earlier: c.export(earlier, f.group), current: c.export(current, f.group)}
	requireSameLines(f.t, linesOf(f.t, exports[earlier]), linesOf(f.t, exports[current]))

	c.requireImports(importer, other(importer), f.group, exports[other(importer)])
}
