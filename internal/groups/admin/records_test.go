package admin

import (
	"strconv"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
)

// restarts is the number of members that come and go. It is more than [groups.Snapshot].Gone holds.
const restarts = groups.MaxDepartures + 10

// comeAndGo lets members with the owner IDs "0", "1" and so on join and leave. It calls changed after each step.
func comeAndGo(t *testing.T, client *clientv3.Client, s *stores, group tenure.Group, changed func()) {
	t.Helper()
	granted, err := client.Grant(t.Context(), 3600)
	require.NoError(t, err)

	for i := range restarts {
		id := strconv.Itoa(i)
		key := s.Store.Session.Keys.Key(group, record.KindMember, id)

		_, err := client.Put(t.Context(), key, string(record.Encode(memberNamed(id, "1"))), clientv3.WithLease(granted.ID))
		require.NoError(t, err)
		changed()

		_, err = client.Delete(t.Context(), key)
		require.NoError(t, err)
		changed()
	}
}

// requireLatestDepartures checks that a snapshot has forgotten the earliest members of comeAndGo, and only those.
func requireLatestDepartures(t *testing.T, s *groups.Snapshot) {
	t.Helper()
	require.Equal(t, groups.MaxDepartures, len(s.Gone)) //nolint:testifylint // Len would print all records.

	for i := restarts - groups.MaxDepartures; i < restarts; i++ {
		require.Equal(t, strconv.Itoa(i), s.Gone[strconv.Itoa(i)].OwnerID)
	}
}

func TestReader_KeepsOnlyLatestDepartures(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		client, _ := etcdsim.New(t, 1).Client()
		s := startStore(t, client, nil)
		group := harness.Group(t)
		reader := s.NewReader(group)

		comeAndGo(t, client, s, group, func() {
			_, err := reader.Read(t.Context())
			require.NoError(t, err)
		})

		requireLatestDepartures(t, reader.Snapshot)
	})
}

func TestMirror_KeepsOnlyLatestDepartures(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		client, _ := etcdsim.New(t, 1).Client()
		s := startStore(t, client, nil)
		group := harness.Group(t)
		mirror, err := Watch(t.Context(), s.Store, group, nil)
		require.NoError(t, err)

		comeAndGo(t, client, s, group, func() {})

		requireLatestDepartures(t, awaitMirror(t, mirror, func(s *groups.Snapshot) bool {
			_, hasSeenLast := s.Gone[strconv.Itoa(restarts-1)]
			return hasSeenLast
		}))
	})
}
