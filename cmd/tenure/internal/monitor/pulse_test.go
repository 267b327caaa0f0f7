package monitor

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure/cmd/tenure/internal/cluster"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/groupstest"
	"github.com/tenure-go/tenure/internal/etcd/connect"
)

// The user only needs to read the prefix.
func TestPulse_NeedsOnlyReadPermission(t *testing.T) {
	etcd := etcdtest.Start(t)
	root := etcd.Client(t)
	_, err := root.Put(t.Context(), "/tenure/v1/"+hubGroup.String()+"/checkpoint/0", `{"sequence_number":1}`)
	require.NoError(t, err)
	etcdtest.EnableAuth(t, root, "secret", etcdtest.Grant{
		User: "monitor", Prefix: "/tenure/v1/", Permission: clientv3.PermissionType(clientv3.PermRead),
	})
	client := etcd.Client(t, func(c *clientv3.Config) { c.Username, c.Password = "monitor", "secret" })
	store, err := groupstest.New(client, nil, nil)
	require.NoError(t, err)
	groups := NewGroups()
	ctx, cancel := context.WithCancel(t.Context())
	var following sync.WaitGroup
	following.Go(func() { _ = groups.Follow(ctx, store.Store, func() {}) })
	require.Eventually(t, func() bool { return groups.Of(hubGroup) != nil }, time.Minute, time.Millisecond)
	settings := cluster.Settings{Settings: connect.Settings{Prefix: "/tenure/v1", User: "monitor"}}
	found := settings.Check(t.Context(), client)
	require.NoError(t, found.Unavailable)
	require.Nil(t, found.Blocked)
	require.True(t, found.ReadOnly)
	cancel()
	following.Wait()
}

// Screens and the log report when etcd stops answering or accepting writes, and when it recovers.
func TestPulse_ReportsOutageAndRecovery(t *testing.T) {
	core, log := observer.New(zap.WarnLevel)
	p := NewPulse(nil)
	p.Log = zap.New(core)
	now := p.State()
	require.NoError(t, now.Unavailable)
	began := time.Now()
	p.note(began, inspect.Etcd{Unavailable: context.DeadlineExceeded})
	now = p.State()
	require.Error(t, now.Unavailable)
	require.True(t, now.Last.Before(began))
	p.note(began.Add(time.Second), inspect.Etcd{Blocked: cluster.NoSpace(812)})
	now = p.State()
	require.Equal(t, began.Add(time.Second), now.Last)
	banner := now.Banner(time.Now())
	require.Contains(t, banner.What, "out of space")
	require.Contains(t, fmt.Sprint(banner.Do), "etcdctl compact 812")
	p.note(began.Add(time.Minute), inspect.Etcd{})
	now = p.State()
	require.Empty(t, now.Banner(time.Now()).What)
	require.Equal(t, 2, log.FilterMessageSnippet("cannot be used").Len())
	require.Equal(t, 1, log.FilterMessageSnippet("works again").Len())
	p.state.Last = time.Now().Add(-staleAfter - time.Second)
	require.ErrorIs(t, p.Err(), errNotCurrent)
}

func TestPulse_SlowEtcdIsUp(t *testing.T) {
	t.Parallel()
	pulse := NewPulse(nil)

	pulse.note(time.Now(), inspect.Etcd{Blocked: &problem.Error{What: "etcd is slow"}, IsSlow: true})
	require.True(t, pulse.IsUp())

	pulse.note(time.Now(), inspect.Etcd{Blocked: &problem.Error{What: "etcd is out of space"}})
	require.False(t, pulse.IsUp())
}
