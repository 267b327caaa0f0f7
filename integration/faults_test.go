//go:build integration

package integration_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	"github.com/tenure-go/tenure/integration/internal/checker"
	"github.com/tenure-go/tenure/integration/internal/member"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
)

// fault is a kind of fault. Only one fault per subject is active at a time.
type fault struct {
	name string

	// inject injects the fault. It returns a function that heals it, or nil if there is nothing to heal, and details for
	// the report. victim is the name of a member or a caller.
	inject func(w *testbed, victim string) (heal func(), detail string)
}

// cutFromLeader leaves an etcd node with clients that it cannot serve. The third node still tells it that there is a
// leader, so it can neither follow nor win an election.
const cutFromLeader = "follower is disconnected from the leader only"

// etcdNodeFaults returns the faults of individual etcd nodes. One faulty node still leaves a quorum.
func etcdNodeFaults() []fault {
	kill := func(w *testbed, i int) func() {
		w.etcd.Kill(i)
		return func() { w.etcd.Restart(i) }
	}
	pause := func(w *testbed, i int) func() {
		w.etcd.Pause(i)
		return func() { w.etcd.Resume(i) }
	}
	pauseLeader := func(w *testbed, i int) func() {
		w.grantBystanders()
		resume := pause(w, i)
		return func() {
			w.noteLeaderResumed()
			resume()
		}
	}
	isolate := func(w *testbed, i int) func() {
		w.etcd.Isolate(i)
		return func() { w.etcd.Heal(i) }
	}
	leader := func(do func(*testbed, int) func()) func(*testbed, string) (func(), string) {
		return func(w *testbed, _ string) (func(), string) {
			i := w.etcd.Leader()
			return do(w, i), fmt.Sprintf("member %d", i)
		}
	}
	follower := func(do func(*testbed, int) func()) func(*testbed, string) (func(), string) {
		return func(w *testbed, _ string) (func(), string) {
			i := (w.etcd.Leader() + 1 + w.random.IntN(2)) % 3
			return do(w, i), fmt.Sprintf("member %d", i)
		}
	}
	return []fault{
		{"leader is killed", leader(kill)},
		{"leader is paused", leader(pauseLeader)},
		{"leader is isolated", leader(isolate)},
		{"follower is killed", follower(kill)},
		{"follower is paused", follower(pause)},
		{"follower is isolated", follower(isolate)},
		{cutFromLeader, func(w *testbed, _ string) (func(), string) {
			leader := w.etcd.Leader()
			i := (leader + 1 + w.random.IntN(2)) % 3
			w.etcd.CutLink(i, leader)
			return func() { w.etcd.HealLink(i, leader) }, fmt.Sprintf("member %d from member %d", i, leader)
		}},
		{"is killed, all members", func(w *testbed, _ string) (func(), string) {
			for i := range 3 {
				w.etcd.Kill(i)
			}
			return w.etcd.RestartAll, ""
		}},
		{"is paused, all members", func(w *testbed, _ string) (func(), string) {
			for i := range 3 {
				w.etcd.Pause(i)
			}
			return func() {
				w.noteLeaderResumed()
				for i := range 3 {
					w.etcd.Resume(i)
				}
			}, ""
		}},
		{"is restarted, one member after another", func(w *testbed, _ string) (func(), string) {
			w.healPeers() // A starting etcd node needs its peers.

			for i := range 3 {
				w.etcd.Stop(i)
				w.etcd.Restart(i)
			}
			return nil, ""
		}},
	}
}

// etcdFaults returns the faults of etcd that leave all its nodes running.
func etcdFaults() []fault {
	return []fault{
		{"peers are slow", func(w *testbed, _ string) (func(), string) {
			by := time.Duration(10+w.random.IntN(140)) * time.Millisecond
			w.eachPeer(func(p *faultproxy.Proxy) { p.Delay(by) })
			return w.healPeers, by.String()
		}},
		{"member is disconnected in one direction", func(w *testbed, _ string) (func(), string) {
			i := w.random.IntN(3)
			cut := (*faultproxy.Proxy).CutToServer
			if w.random.IntN(2) == 0 {
				cut = (*faultproxy.Proxy).CutToClient
			}
			w.cutPeer(cut, w.peers[fmt.Sprintf("member%d", i)])
			return w.healPeers, fmt.Sprintf("member %d", i)
		}},
		{"peers lose their connections", func(w *testbed, _ string) (func(), string) {
			w.eachPeer((*faultproxy.Proxy).Reset)
			return nil, ""
		}},
		{slowDisks(), func(w *testbed, _ string) (func(), string) {
			by := time.Duration(10+w.random.IntN(190)) * time.Millisecond
			for i := range 3 {
				file := filepath.Join(w.etcd.Dir(i), "slow")
				if err := os.WriteFile(file, []byte(by.String()), 0o600); err != nil {
					w.t.Fatal(err)
				}
			}
			return func() {
				for i := range 3 {
					if err := os.Remove(filepath.Join(w.etcd.Dir(i), "slow")); err != nil {
						w.t.Fatal(err)
					}
				}
			}, by.String()
		}},
		{"is compacted", func(w *testbed, _ string) (func(), string) {
			revision := w.processGroup.etcd.Revision() // Later revisions are not recorded yet.
			return nil, strconv.FormatInt(revision, 10) + w.attempt(func(ctx context.Context) error {
				_, err := w.client.Compact(ctx, revision)
				return err
			})
		}},
		{"is out of space", func(w *testbed, _ string) (func(), string) {
			return func() { w.space.disable(w.t) }, w.attempt(w.space.enable)
		}},
	}
}

const (
	leaseRevoked = "has its lease revoked by another client"
	leaseMissing = "has a record without a lease, as in a copy of its group"
	startsAgain  = "is killed and starts again"
)

// clientFaults returns the faults of members and callers.
func clientFaults() []fault {
	cut := func(apply func(*faultproxy.Proxy), held faultproxy.Held) func(*testbed, string) (func(), string) {
		return func(w *testbed, name string) (func(), string) {
			w.offline[name] = true
			for _, link := range w.links[name] {
				apply(link)
			}
			return func() {
				delete(w.offline, name)
				w.healLinks(name, held)
			}, ""
		}
	}
	return []fault{
		{"is killed", func(w *testbed, name string) (func(), string) {
			w.stopProcess(name, syscall.SIGKILL)
			return nil, ""
		}},
		{startsAgain, func(w *testbed, name string) (func(), string) {
			c := w.groupOf(name)
			w.stopProcess(name, syscall.SIGKILL)
			c.await(name+" exits", func() bool { return hasExited(w.process(name)) })
			delete(w.stopped, name)
			w.links[name] = nil
			w.start(c, name)
			return nil, ""
		}},
		{"leaves", func(w *testbed, name string) (func(), string) {
			w.stopProcess(name, syscall.SIGTERM)
			return nil, ""
		}},
		{"is paused", func(w *testbed, name string) (func(), string) {
			w.offline[name] = true
			w.groupOf(name).signal(name, syscall.SIGSTOP)
			return func() {
				delete(w.offline, name)
				w.groupOf(name).signal(name, syscall.SIGCONT)
			}, ""
		}},
		{"is disconnected, with late delivery", cut((*faultproxy.Proxy).Silence, faultproxy.DeliverHeld)},
		{"is disconnected, with lost messages", cut((*faultproxy.Proxy).Silence, faultproxy.DropHeld)},
		{"is disconnected towards etcd, with late delivery", cut((*faultproxy.Proxy).CutToServer, faultproxy.DeliverHeld)},
		{"is disconnected from etcd, with late delivery", cut((*faultproxy.Proxy).CutToClient, faultproxy.DeliverHeld)},
		{"has its connections refused", cut((*faultproxy.Proxy).Cut, faultproxy.DropHeld)},
		{"is disconnected from all members but one", func(w *testbed, name string) (func(), string) {
			except := w.random.IntN(3)
			for i, link := range w.links[name] {
				if i != except {
					link.Silence()
				}
			}
			return func() { w.healLinks(name, faultproxy.DeliverHeld) }, fmt.Sprintf("except %d", except)
		}},
		{"has a slow link", func(w *testbed, name string) (func(), string) {
			by := time.Duration(20+w.random.IntN(600)) * time.Millisecond
			for _, link := range w.links[name] {
				link.Delay(by)
			}
			return func() { w.healLinks(name, faultproxy.DeliverHeld) }, by.String()
		}},
		{"has little bandwidth", func(w *testbed, name string) (func(), string) {
			rate := 2000 << w.random.IntN(4)
			for _, link := range w.links[name] {
				link.Throttle(rate)
			}
			return func() { w.healLinks(name, faultproxy.DeliverHeld) }, fmt.Sprintf("%d bytes/s", rate)
		}},
		{"loses its connections", func(w *testbed, name string) (func(), string) {
			for _, link := range w.links[name] {
				link.Reset()
			}
			return nil, ""
		}},
		{leaseRevoked, func(w *testbed, name string) (func(), string) {
			return nil, w.attempt(func(ctx context.Context) error {
				got, err := w.client.Get(ctx, w.prefix+"member/"+name)
				if err != nil || len(got.Kvs) == 0 {
					return err
				}
				// The handlers continue until the member notices it. Without a response, the request may arrive later.
				id, span := clientv3.LeaseID(got.Kvs[0].Lease), checker.Interval{From: member.Now(), To: math.MaxInt64}
				if _, err = w.client.Revoke(ctx, id); err == nil {
					span.To = member.Now()
				} else {
					w.unconfirmed = append(w.unconfirmed, id)
				}
				w.revoked[name] = append(w.revoked[name], span)
				return err
			})
		}},
		{leaseMissing, func(w *testbed, name string) (func(), string) {
			return nil, w.attempt(func(ctx context.Context) error {
				key := w.prefix + "member/" + name
				got, err := w.client.Get(ctx, key)
				if err != nil || len(got.Kvs) == 0 {
					return err
				}
				_, err = w.client.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(key), "=", got.Kvs[0].ModRevision)).
					Then(clientv3.OpPut(key, string(got.Kvs[0].Value))).Commit()
				return err
			})
		}},
		{"has a log that nobody reads", func(w *testbed, name string) (func(), string) {
			w.process(name).Send(member.BlockLog)
			return func() { w.process(name).Send(member.UnblockLog) }, ""
		}},
		{"has its clock set forward", func(w *testbed, name string) (func(), string) {
			by := []time.Duration{ttl / 4, ttl, time.Hour, 5 * time.Hour}[w.random.IntN(4)]
			w.process(name).Send(member.ClockForward + by.String())
			return nil, by.String()
		}},
	}
}

// handlerFaults returns the faults of the handlers of all members.
func handlerFaults() []fault {
	send := func(command string) func(*testbed, string) (func(), string) {
		return func(w *testbed, _ string) (func(), string) {
			w.sendToMembers(command)
			return func() { w.sendToMembers(member.Recover) }, ""
		}
	}
	return []fault{
		{"all fail", send(member.FailAll)},
		{"fail after some progress, half of them", send(member.FailHalf)},
		{"restart with their members, all but one", func(w *testbed, _ string) (func(), string) {
			names := slices.DeleteFunc(w.runningMembers(), func(name string) bool {
				return name == w.firstMember || w.active[name] != nil
			})
			for _, name := range names {
				w.stopProcess(name, []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL}[w.random.IntN(2)])
			}
			for range names {
				w.startMember()
			}
			return nil, strings.Join(names, " ")
		}},
	}
}

func (w *testbed) sendToMembers(command string) {
	for _, name := range w.runningMembers() {
		w.process(name).Send(command)
	}
}

// operatorActions returns the requests of an operator.
func operatorActions() []fault {
	set := func(kind groups.ControlKind) func(*testbed, string) (func(), string) {
		return func(w *testbed, name string) (func(), string) {
			control, target := groups.Control{Reason: "chaos"}, name
			if kind == groups.Pin || kind == groups.Pause {
				target = strconv.Itoa(w.random.IntN(w.config.Partitions))
			}
			if kind == groups.Pin {
				control.OwnerID = name
			}
			return nil, target + " " + control.OwnerID + w.attempt(func(ctx context.Context) error {
				return admin.SetControl(ctx, w.operator.Store, w.group(), kind, control, target)
			})
		}
	}
	return []fault{
		{"cordons", set(groups.Cordon)},
		{"drains", set(groups.Drain)},
		{"pins", set(groups.Pin)},
		{"pauses", set(groups.Pause)},
		{"removes all controls", func(w *testbed, _ string) (func(), string) { return nil, w.attempt(w.tryRemoveControls) }},
	}
}

func (w *testbed) eachPeer(do func(*faultproxy.Proxy)) {
	for _, p := range w.peers {
		do(p)
	}
}

// healPeers heals the links between etcd nodes and delivers the held messages.
func (w *testbed) healPeers() {
	w.eachPeer(func(p *faultproxy.Proxy) { p.Heal(faultproxy.DeliverHeld) })
	for i := range w.leaderResumed {
		if span := &w.leaderResumed[i]; span.To+ttl >= w.peersCutSince {
			span.To = max(span.To, member.Now())
		}
	}
	w.peersCutSince = math.MaxInt64
}

// cutPeer cuts a link between etcd nodes.
func (w *testbed) cutPeer(cut func(*faultproxy.Proxy), peer *faultproxy.Proxy) {
	w.peersCutSince = min(w.peersCutSince, member.Now())
	cut(peer)
}

// A leader that resumes revokes leases in the order of their expiry, firstWave at a time. If those requests are lost,
// the others follow after etcd's request timeout, which is 5 s plus two election timeouts.
const (
	firstWave  = 16
	secondWave = 6*time.Second + ttl/2
)

// grantBystanders grants leases that expire before those of the members. If there are enough of them, the members'
// leases are in the second wave.
func (w *testbed) grantBystanders() {
	count := w.random.IntN(2 * firstWave)

	// etcd may have other faults.
	_ = w.try(func(ctx context.Context) error {
		var granting errgroup.Group
		for range count {
			granting.Go(func() error {
				_, err := w.client.Grant(ctx, 1)
				return err
			})
		}

		return granting.Wait()
	})
}

// noteLeaderResumed records that a paused leader resumes.
func (w *testbed) noteLeaderResumed() {
	w.leaderResumed = append(w.leaderResumed, checker.Interval{From: member.Now(), To: member.Now() + secondWave})
}

// awaitSecondWave waits until no leader that has resumed can revoke a lease any more.
func (w *testbed) awaitSecondWave() {
	for _, span := range w.leaderResumed {
		testkit.Sleep(w.t, span.To-member.Now())
	}
}

// confirmRevocations repeats revocations that got no response. After that, no delayed copy can have an effect.
func (w *testbed) confirmRevocations() {
	for _, id := range w.unconfirmed {
		require.Eventually(w.t, func() bool {
			err := w.try(func(ctx context.Context) error {
				_, err := w.client.Revoke(ctx, id)
				return err
			})
			return err == nil || errors.Is(err, rpctypes.ErrLeaseNotFound)
		}, awaitTimeout, pollInterval)
	}
	w.unconfirmed = nil
	for _, spans := range w.revoked {
		for i := range spans {
			spans[i].To = min(spans[i].To, member.Now())
		}
	}
}

func (w *testbed) healLinks(name string, held faultproxy.Held) {
	for _, link := range w.links[name] {
		link.Heal(held)
	}
}

// try calls do with a timeout of one second.
func (w *testbed) try(do func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(w.t.Context(), time.Second)
	defer cancel()
	return do(ctx)
}
