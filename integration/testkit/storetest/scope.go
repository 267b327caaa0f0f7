package storetest

import (
	"crypto/rand"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
)

// scope holds a test's group, and its two stores. In most tests, a claims for the owner ann, and b for bob.
type scope struct {
	*testing.T
	backend

	a, b  CheckpointStore
	group tenure.Group
}

func newGroup() tenure.Group {
	return tenure.Group{
		Namespace: strings.ToLower(rand.Text()) + ".servicebus.windows.net",
		Stream:    "orders",
		Name:      "$default",
	}
}

// ownership returns a claim of a partition, without an ETag.
func (t *scope) ownership(owner, partition string) tenure.Ownership {
	return tenure.Ownership{Group: t.group, PartitionID: partition, OwnerID: owner}
}

// ownerships returns a claim of each of the partitions, without ETags.
func (t *scope) ownerships(owner string, partitions ...string) []tenure.Ownership {
	ownerships := make([]tenure.Ownership, len(partitions))
	for i, partition := range partitions {
		ownerships[i] = t.ownership(owner, partition)
	}

	return ownerships
}

// try claims and returns the successful claims. It checks the properties of every result.
func (t *scope) try(store CheckpointStore, claims ...tenure.Ownership) []tenure.Ownership {
	t.Helper()

	given := slices.Clone(claims)
	won, err := store.ClaimOwnership(t.Context(), claims)
	require.NoError(t, err)
	require.Equal(t, given, claims, "the caller's slice was modified")

	// The winners are a subsequence of the claims, each with a new ETag and a time.
	remaining := given
	for _, winner := range won {
		i := slices.IndexFunc(remaining, func(claim tenure.Ownership) bool {
			return claim.Group == winner.Group && claim.PartitionID == winner.PartitionID
		})
		require.GreaterOrEqual(t, i, 0, "a winner is out of order, or was not claimed: %v", winner)

		require.Equal(t, remaining[i].OwnerID, winner.OwnerID)
		require.NotEmpty(t, winner.ETag)
		require.NotEqual(t, remaining[i].ETag, winner.ETag, "the etag did not change")
		require.False(t, winner.LastModifiedTime.IsZero())

		remaining = remaining[i+1:]
	}

	return won
}

// win claims, and requires that every claim succeeds.
func (t *scope) win(store CheckpointStore, claims ...tenure.Ownership) []tenure.Ownership {
	t.Helper()
	won := t.try(store, claims...)
	require.Len(t, won, len(claims), "claims were lost")
	return won
}

// winOne is win for one claim.
func (t *scope) winOne(store CheckpointStore, claim tenure.Ownership) tenure.Ownership {
	t.Helper()
	return t.win(store, claim)[0]
}

// claim claims an unowned partition.
func (t *scope) claim(store CheckpointStore, owner, partition string) tenure.Ownership {
	t.Helper()
	return t.winOne(store, t.ownership(owner, partition))
}

// lose claims, and requires that every claim fails and changes nothing.
func (t *scope) lose(store CheckpointStore, claims ...tenure.Ownership) {
	t.Helper()
	before := t.owned()
	require.Empty(t, t.try(store, claims...))
	require.Equal(t, before, t.owned(), "a lost claim changed something")
}

// as returns an ownership as claimed by another owner.
func as(owner string, o tenure.Ownership) tenure.Ownership {
	o.OwnerID = owner
	return o
}

// withETag returns a claim with another ETag.
func withETag(etag string, o tenure.Ownership) tenure.Ownership {
	o.ETag = etag
	return o
}

// requireInvalid requires an argument error that names the field, and that the call has stored nothing.
func (t *scope) requireInvalid(err error, field string) {
	t.Helper()

	var argument *tenure.ArgumentError
	require.ErrorIs(t, err, tenure.ErrInvalidArgument)
	require.ErrorAs(t, err, &argument)
	require.ErrorContains(t, err, field)

	require.Empty(t, t.owned())
	require.Empty(t, t.positions())
}

// list lists the group's ownerships, in order of their partitions.
func (t *scope) list(store CheckpointStore, group tenure.Group) []tenure.Ownership {
	t.Helper()
	listed, err := store.ListOwnership(t.Context(), group)
	require.NoError(t, err)
	return inOrder(listed)
}

func partitionsOf(ownerships []tenure.Ownership) []string {
	ids := make([]string, len(ownerships))
	for i, o := range ownerships {
		ids[i] = o.PartitionID
	}

	return ids
}

// inOrder returns ownerships in the order of their partitions.
func inOrder(ownerships []tenure.Ownership) []tenure.Ownership {
	return slices.SortedFunc(slices.Values(ownerships), func(a, b tenure.Ownership) int {
		return strings.Compare(a.PartitionID, b.PartitionID)
	})
}

// requireListed requires that a store lists exactly those ownerships, apart from their times.
func (t *scope) requireListed(store CheckpointStore, group tenure.Group, want ...tenure.Ownership) {
	t.Helper()
	require.Equal(t, inOrder(withoutTimes(want)), withoutTimes(t.list(store, group)))
}

// requireOwned is requireListed for the test's group.
func (t *scope) requireOwned(want ...tenure.Ownership) {
	t.Helper()
	t.requireListed(t.b, t.group, want...)
}

// owned lists the ownerships of the test's group without their times, which may be the time of the listing.
func (t *scope) owned() []tenure.Ownership {
	t.Helper()
	return withoutTimes(t.list(t.b, t.group))
}

func withoutTimes(ownerships []tenure.Ownership) []tenure.Ownership {
	timeless := slices.Clone(ownerships)
	for i := range timeless {
		timeless[i].LastModifiedTime = time.Time{}
	}

	return timeless
}

// checkpoint returns a checkpoint of a partition.
func (t *scope) checkpoint(partition string, sequenceNumber int64) tenure.Checkpoint {
	offset := strconv.FormatInt(100*sequenceNumber, 10)
	at := tenure.At(sequenceNumber).WithOffset(offset)
	return tenure.Checkpoint{Group: t.group, PartitionID: partition, Position: at}
}

// update writes a checkpoint.
func (t *scope) update(store CheckpointStore, partition string, sequenceNumber int64) error {
	return store.UpdateCheckpoint(t.Context(), t.checkpoint(partition, sequenceNumber))
}

// positions lists the group's checkpoints as partitions and sequence numbers.
func (t *scope) positions() map[string]int64 {
	t.Helper()

	listed, err := t.b.ListCheckpoints(t.Context(), t.group)
	require.NoError(t, err)

	positions := make(map[string]int64, len(listed))
	for _, c := range listed {
		require.NotContains(t, positions, c.PartitionID, "listed twice")
		require.NotNil(t, record.NullableNumber(c.Position))
		positions[c.PartitionID] = c.Position.SequenceNumber()
	}

	return positions
}

// requireCheckpoints requires that both stores list exactly those checkpoints, regardless of their owners and times.
func (t *scope) requireCheckpoints(group tenure.Group, want ...tenure.Checkpoint) {
	t.Helper()
	for _, store := range []CheckpointStore{t.a, t.b} {
		listed, err := store.ListCheckpoints(t.Context(), group)
		require.NoError(t, err)

		diff := cmp.Diff(want, listed,
			cmpopts.EquateEmpty(),
			cmpopts.IgnoreFields(tenure.Checkpoint{}, "OwnerID", "LastModifiedTime"),
			cmpopts.SortSlices(func(a, b tenure.Checkpoint) bool { return a.PartitionID < b.PartitionID }))
		require.Empty(t, diff)
	}
}

// Kinds of records in keys.
const (
	ownershipKind  = "ownership"
	checkpointKind = "checkpoint"
)

// key returns the key of a record in wire format version 1.
func (t *scope) key(kind, partition string) string {
	return strings.Join([]string{"/tenure/v1", t.group.String(), kind, url.PathEscape(partition)}, "/")
}

// record reads a record from etcd, or returns nil if there is none.
func (t *scope) record(kind, partition string) *mvccpb.KeyValue {
	t.Helper()
	resp, err := t.etcd.Get(t.Context(), t.key(kind, partition))
	require.NoError(t, err)
	if len(resp.Kvs) == 0 {
		return nil
	}

	return resp.Kvs[0]
}

// put puts a record into etcd, as another client would.
func (t *scope) put(kind, partition, value string, options ...clientv3.OpOption) {
	t.Helper()

	_, err := t.etcd.Put(t.Context(), t.key(kind, partition), value, options...)
	require.NoError(t, err)
}

// onNewLease returns the option that puts a record on a lease of its own.
func (t *scope) onNewLease() clientv3.OpOption {
	t.Helper()

	granted, err := t.etcd.Grant(t.Context(), 60)
	require.NoError(t, err)

	return clientv3.WithLease(granted.ID)
}

// deleteOwnership deletes a partition's ownership record, as the expiry of its lease would.
func (t *scope) deleteOwnership(partition string) {
	t.Helper()

	resp, err := t.etcd.Delete(t.Context(), t.key(ownershipKind, partition))
	require.NoError(t, err)
	require.EqualValues(t, 1, resp.Deleted)
}
