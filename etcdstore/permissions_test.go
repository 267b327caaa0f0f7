package etcdstore

import (
	"errors"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/etcd/txn"
	"github.com/tenure-go/tenure/internal/record"
)

// A user that may not write is rejected when the store starts, and not only at its first claim.
func TestNew_RejectsReadOnlyUser(t *testing.T) {
	t.Parallel()
	cluster := startEtcdWithReader(t)

	_, err := New(harness.Context(t), cluster.Client(t, asEtcdUser("consumer")), nil)
	require.ErrorIs(t, err, tenure.ErrPermissionDenied)
	require.ErrorContains(t, err, "may not write /tenure/v1/")
}

// etcd rejects a whole transaction if the user may not write one of its keys. Only the denied partition may fail, and
// the store must not mistake the rejection for a request limit.
func TestStore_DeniedPartitionFailsAlone(t *testing.T) {
	t.Parallel()
	const denied = 17
	partitions := harness.Partitions(30)
	group := harness.Group(t)

	cluster := startEtcdWithReader(t)
	allowWritesExcept(t, cluster, group, partitions[denied])
	s := startWithKeeper(t, cluster.Client(t, asEtcdUser("consumer")))

	// One call claims all partitions, and wins all but the denied one.
	won, err := s.Claim(harness.Context(t), group, "owner", partitions, nil)
	require.ErrorIs(t, err, tenure.ErrPermissionDenied)
	require.NotErrorIs(t, err, tenure.ErrOutcomeUnknown)
	require.Equal(t, slices.Concat(partitions[:denied], partitions[denied+1:]), idsOf(won))

	// After that rejection, concurrent checkpoints also fail only for the denied partition.
	errs := errorsOfConcurrentCalls(len(partitions), func(i int) error {
		return s.SetCheckpoint(harness.Context(t), atOf(group, partitions[i], 1))
	})
	require.ErrorIs(t, errs[denied], tenure.ErrPermissionDenied)
	require.NotErrorIs(t, errs[denied], tenure.ErrOutcomeUnknown)
	require.NoError(t, errors.Join(slices.Delete(errs, denied, denied+1)...))

	// Neither has affected the limits or the release of the other partitions.
	require.Equal(t, txn.DefaultMaxOps, opsLimit(s))
	require.NoError(t, s.Release(harness.Context(t), won...))
}

// startEtcdWithReader starts an etcd on which the user "consumer" may only read the store's keys.
func startEtcdWithReader(t *testing.T) *etcdtest.Cluster {
	t.Helper()
	cluster := etcdtest.Start(t)
	etcdtest.EnableAuth(t, cluster.Client(t), "secret", etcdtest.Grant{
		User: "consumer", Prefix: "/tenure/v1/", Permission: clientv3.PermissionType(clientv3.PermRead),
	})

	return cluster
}

// allowWritesExcept lets the user "consumer" write the ownerships and checkpoints of all partitions but one.
func allowWritesExcept(t *testing.T, cluster *etcdtest.Cluster, group tenure.Group, partition string) {
	t.Helper()
	root := cluster.Client(t, asEtcdUser("root"))
	allow := func(from, to string) {
		readWrite := clientv3.PermissionType(clientv3.PermReadWrite)
		_, err := root.RoleGrantPermission(harness.Context(t), "consumer", from, to, readWrite)
		require.NoError(t, err)
	}

	// etcd has no way to deny a key, so the user gets the ranges before and after it.
	keys := record.Keys{Prefix: record.DefaultPrefix}
	for _, kind := range []record.Kind{record.KindOwnership, record.KindCheckpoint} {
		prefix := keys.Key(group, kind, "")
		denied := keys.Key(group, kind, partition)
		allow(prefix, denied)
		allow(denied+"\x00", clientv3.GetPrefixRangeEnd(prefix))
	}
}

// asEtcdUser gives a client the credentials of a user of startEtcdWithReader.
func asEtcdUser(name string) func(*clientv3.Config) {
	return func(c *clientv3.Config) {
		c.Username = name
		c.Password = "secret"
	}
}
