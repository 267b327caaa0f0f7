//go:build integration

package sicknode

import (
	"context"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"

	"github.com/tenure-go/tenure/integration/internal/build"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/etcd/connect"
	"github.com/tenure-go/tenure/internal/retry"
	"github.com/tenure-go/tenure/lease"
)

// The nodes of the matrix are a model. This confirms each fault on a follower of three etcd processes, with all
// subjects together, and with the real command.
func TestRealEtcd_SickFollowerStopsNoWork(t *testing.T) {
	testkit.SkipUnlessSoak(t) // Each cell takes a minute, and leases expire on a busy machine.
	t.Parallel()

	binary, err := build.Command("cmd/tenure")
	require.NoError(t, err)

	for range testkit.SoakTrials(t, 1) {
		for _, kind := range []tokens{simpleTokens, jwtTokens} {
			for _, f := range []fault{frozen, isolated, defrag, disk, down} {
				t.Run(string(kind)+"/"+string(f), func(t *testing.T) {
					t.Parallel()
					confirmCell(t, cell{"all", kind, f, follower, fresh, 3}, binary)
				})
			}
		}
	}
}

func confirmCell(t *testing.T, c cell, binary string) {
	etcd := startRealEtcd(t, c.Tokens, jwtLifetime)
	f := etcd.newFleet(openClient)
	defer f.stop()

	// Real time is not exact, so this limit is only for what waits until the fault ends.
	f.journal.limit = 2 * ttl

	for _, start := range subjects {
		start(f)
	}

	for at := 2 * time.Second; at < faultTime-ttl; at += 5 * time.Second {
		f.at(at, func() { listGroups(f, binary) })
	}

	etcd.endure(f, c.Fault, faultTime)

	r := f.journal.result(c)
	r.report(t)
	t.Log("the longest times, in seconds:", r.slowest())
}

// listGroups runs a command that has to succeed.
func listGroups(f *fleet, binary string) {
	defer f.journal.measure("tenure group list")()

	command := testkit.Command(binary, "group", "list",
		"--endpoints", strings.Join(f.settings().Endpoints, ","), "--user", user+":"+password)
	if output, err := command.CombinedOutput(); err != nil {
		f.journal.failf("failed: tenure group list: %v: %s", err, output)
	}
}

// A follower that is being defragmented passes health checks, but holds authentications. A JWT expires although it is
// in use, here every 5 s, so each process has to authenticate several times meanwhile. Simple tokens are the control.
func TestRealEtcd_ExpiringTokensCostNoLock(t *testing.T) {
	testkit.SkipUnlessSoak(t) // Each trial takes half a minute, and leases expire on a busy machine.
	t.Parallel()

	for range testkit.SoakTrials(t, 1) {
		for _, kind := range []tokens{simpleTokens, jwtTokens} {
			t.Run(string(kind), func(t *testing.T) {
				t.Parallel()

				etcd := startRealEtcd(t, kind, 5*time.Second)
				f := etcd.newFleet(ownClient)
				defer f.stop()

				for name := range strings.FieldsSeq("a b c d e f g h i") {
					startBusyHolder(f, name)
				}

				etcd.endure(f, defrag, 25*time.Second)
				f.journal.result(cell{"lock", kind, defrag, follower, fresh, 3}).report(t)
			})
		}
	}
}

// startBusyHolder starts a process that holds a lock, and reads at random times. So chance decides which node gets its
// next authentication.
func startBusyHolder(f *fleet, name string) {
	key := "/tenure/locks/" + name
	options := &lease.LockOptions{LeaseTTL: ttl, Logger: f.journal.logger(name)}

	f.unstarted.Add(1)
	f.startProcess(f.ctx, name, func(client *clientv3.Client) error {
		return lease.WithLock(f.ctx, client, key, func(ctx context.Context, _ *lease.Lock) error {
			f.unstarted.Add(-1)

			for ctx.Err() == nil {
				reading, cancel := context.WithTimeout(ctx, rand.N(time.Second))
				_, _ = client.Get(reading, key) // The sick node may hold it.
				<-reading.Done()
				cancel()
			}

			return context.Cause(ctx)
		}, options)
	})
}

// A follower that is being defragmented accepts connections, and holds every read. The other two nodes are healthy, so
// every command must connect.
func TestRealEtcd_DefragmentationFailsNoCommand(t *testing.T) {
	etcd := startRealEtcd(t, noTokens, 0)
	f := etcd.newFleet(openClient)
	defer f.stop()

	defer etcd.inject(defrag, etcd.follower())()

	// The first read goes to whichever node is connected first, so a third of these meet the sick one.
	for range 24 {
		f.running.Go(func() { connectCommand(f) })
		pause(300 * time.Millisecond)
	}

	f.running.Wait()
	f.journal.result(cell{"start", noTokens, defrag, follower, fresh, 3}).report(t)
}

// realEtcd is three etcd processes with the default timing.
type realEtcd struct {
	t         *testing.T
	processes *etcdtest.Processes
	access    connect.Settings
}

func startRealEtcd(t *testing.T, kind tokens, lifetimeOfJWT time.Duration) realEtcd {
	// A busy disk must not make further nodes sick.
	options := []etcdtest.Option{etcdtest.Defaults, func(config *embed.Config) { config.UnsafeNoFsync = true }}

	if kind == jwtTokens {
		key := filepath.Join(t.TempDir(), "key")
		require.NoError(t, os.WriteFile(key, []byte(strings.Repeat("k", 32)), 0o600))

		options = append(options, func(config *embed.Config) {
			config.AuthToken = "jwt,sign-method=HS256,priv-key=" + key + ",ttl=" + lifetimeOfJWT.String()
		})
	}

	etcd := realEtcd{t: t, processes: etcdtest.StartProcesses(t, 3, options...)}
	etcd.access.Endpoints = etcd.processes.Endpoints()

	if kind != noTokens {
		etcdtest.EnableAuth(t, etcd.processes.Client(t), password,
			etcdtest.Grant{User: user, Prefix: "/tenure/", Permission: clientv3.PermissionType(clientv3.PermReadWrite)})
		etcd.access.User = user
		etcd.access.Password = password
	}

	return etcd
}

func (e realEtcd) newFleet(client clientKind) *fleet {
	return newFleet(e.t, client, e.access, e.rootClient(e.access.Endpoints...))
}

func (e realEtcd) rootClient(endpoints ...string) *clientv3.Client {
	return etcdtest.NewClient(e.t, endpoints, func(config *clientv3.Config) {
		if e.access.User != "" {
			config.Username = "root"
			config.Password = password
		}
	})
}

// status returns the status of the i-th node.
func (e realEtcd) status(i int) *clientv3.StatusResponse {
	endpoint := e.access.Endpoints[i]
	status, err := e.rootClient(endpoint).Status(e.t.Context(), endpoint)
	require.NoError(e.t, err)

	return status
}

// follower returns the index of a node that is not the leader.
func (e realEtcd) follower() int {
	if status := e.status(0); status.Leader == status.Header.MemberId {
		return 1
	}

	return 0
}

// endure waits until a fleet has started, and then makes a follower sick for some time.
func (e realEtcd) endure(f *fleet, sickness fault, duration time.Duration) {
	require.Eventually(e.t, f.hasStarted, time.Minute, 100*time.Millisecond)
	pause(retry.Jitter(ttl / 3))

	sick := e.follower()
	witness := e.rootClient(e.access.Endpoints[sick])
	raftTerm := e.status(2).RaftTerm

	f.endure(func() {
		heal := e.inject(sickness, sick)
		defer heal()

		// If the node still served reads, the run would prove nothing.
		pause(duration - time.Second)
		reading, cancel := context.WithTimeout(e.t.Context(), time.Second)
		defer cancel()

		_, err := witness.Get(reading, prefix)
		require.Error(e.t, err, "the fault has no effect")

		if e.status(2).RaftTerm != raftTerm {
			e.t.Log("there was an election, so the machine may be too busy for this test")
		}
	})
}

// inject makes the i-th node sick.
func (e realEtcd) inject(sickness fault, i int) (heal func()) {
	switch sickness {
	case frozen:
		e.processes.Pause(i)
		return func() { e.processes.Resume(i) }
	case isolated:
		e.processes.Isolate(i)
		return func() { e.processes.Heal(i) }
	case defrag:
		return e.processes.Defragment(i)
	case disk:
		return e.processes.StallDisk(i)
	case down:
		e.processes.Kill(i)
		return func() { e.processes.Restart(i) }
	default:
		panic("no real node can have the fault " + sickness)
	}
}

// slowest returns the longest time of each operation.
func (r result) slowest() map[string]float64 {
	slowest := map[string]float64{}
	for operation, took := range r.Took {
		slowest[operation] = slices.Max(took)
	}

	return slowest
}
