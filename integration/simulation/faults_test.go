package simulation

import (
	"encoding/json"
	"errors"
	"math"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/internal/checker"
	"github.com/tenure-go/tenure/integration/internal/member"
	"github.com/tenure-go/tenure/internal/testkit/etcdsim"
)

// injectRandom injects or heals one random fault. It returns false if the chosen fault does not apply in the current
// state. At least two members stay healthy.
func (r *simulation) injectRandom() bool {
	members := r.running("m")
	all := r.running("")
	a := all[r.random.IntN(len(all))]
	if planner := r.planner(); planner != nil && r.random.IntN(4) == 0 {
		a = planner
	}
	healthy := 0
	for _, m := range members {
		if !m.faulty {
			healthy++
		}
	}
	needed := healthy <= 2 && a.name[0] == 'm' || a.name[0] == 'c' && len(r.running("c")) < 2
	switch n := r.random.IntN(100); {
	case n < 8:
		if len(members) > 4 {
			return false
		}
		r.startMember()
	case n < 10:
		r.startCaller()
	case n < 35:
		switch {
		case !a.faulty:
			return false
		case n < 15:
			r.cut(a) // adds a fault
		default:
			a.faulty = false
			a.link.Heal()
			r.logf("%s is healed", a.name)
		}
	case n < 45:
		r.moveLeader()
	case n < 48:
		r.etcd.Compact()
		r.logf("etcd is compacted")
	case n < 51:
		out := r.random.IntN(2) == 0
		r.setNoSpace(out)
		r.logf("etcd is out of space: %v", out)
	case n < 53:
		r.revoke()
	case n < 54:
		return r.loseLeases()
	case n < 55:
		r.sendToMembers([]string{member.FailAll, member.FailHalf, member.Recover}[r.random.IntN(3)])
	case n < 56:
		r.send(members[r.random.IntN(len(members))], member.Break)
	case needed && !a.faulty:
		return false
	case n < 60:
		r.kill(a)
	case a.faulty:
		return false
	case n < 64:
		a.stopped = true
		a.stop()
		r.logf("%s leaves", a.name)
	case n < 68:
		a.link.Reset()
		r.logf("%s loses its connections", a.name)
	case n < 72:
		by := time.Duration(r.random.ExpFloat64() * float64(ttl))
		a.orders <- member.ClockForward + by.String()
		r.logf("the clock of %s is set forward by %v", a.name, by)
	case n < 76:
		command := []string{member.BlockLog, member.UnblockLog}[r.random.IntN(2)]
		a.orders <- command
		r.logf("%s: %s", a.name, command) // It must work as before.
	default:
		a.faulty = true
		r.cut(a)
	}
	return true
}

// sendToMembers sends a command about failures of handlers to all members.
func (r *simulation) sendToMembers(command string) {
	for _, m := range r.running("m") {
		r.send(m, command)
	}
}

// send sends a command about failures of handlers to a member.
func (r *simulation) send(m *actor, command string) {
	m.orders <- command
	r.failed = r.failed || (command != member.Recover && command != member.NeverFail)
	r.logf("%s: %s", m.name, command)
}

// moveLeader replaces etcd's leader. Some processes still reach the former one.
func (r *simulation) moveLeader() {
	var links []*etcdsim.Link
	for _, a := range r.running("") {
		if r.random.IntN(2) == 0 {
			links = append(links, a.link)
			r.logf("%s still reaches the former leader", a.name)
		}
	}
	stale := time.Duration(r.random.ExpFloat64() * float64(ttl))
	r.etcd.MoveLeader(stale, links...)
	r.logf("etcd's leader changes; the former one still responds for %v", stale)
}

func (r *simulation) setNoSpace(out bool) {
	r.etcd.SetNoSpace(out)
	last := len(r.noSpace) - 1
	open := last >= 0 && r.noSpace[last].To == time.Duration(math.MaxInt64)
	switch {
	case out && !open:
		r.noSpace = append(r.noSpace, checker.Interval{From: r.now(), To: math.MaxInt64})
	case !out && open:
		r.noSpace[last].To = r.now()
	}
}

// kill stops a member or caller like a crash: nothing that it does from now on reaches etcd or is recorded.
func (r *simulation) kill(a *actor) {
	r.mu.Lock()
	a.killed, a.stopped = true, true
	r.mu.Unlock()
	a.link.Cut(etcdsim.ToServer)
	a.link.Cut(etcdsim.ToClient)
	a.stop()
	r.logf("%s is killed", a.name)
}

// revoke revokes a member's lease. Its handlers may continue until it notices.
func (r *simulation) revoke() {
	members := r.running("m")
	m := members[r.random.IntN(len(members))]
	lease := r.etcd.LeaseOf(memberPrefix + "member/" + m.name)
	if lease == 0 {
		return
	}
	r.revoked[m.name] = append(r.revoked[m.name], checker.Interval{From: r.now(), To: r.now()})
	r.etcd.Revoke(lease)
	r.logf("the lease of %s is revoked by another client", m.name)
}

// loseLeases detaches all member records from their leases, as when a group is copied from another etcd. The records of
// dead members then stay forever. An ownership without a lease would be equivalent to none. loseLeases returns false if
// etcd is out of space.
func (r *simulation) loseLeases() bool {
	r.t.Helper()
	found, err := r.client.Get(r.t.Context(), memberPrefix, clientv3.WithPrefix())
	require.NoError(r.t, err)
	var copies []clientv3.Op
	for _, kv := range found.Kvs {
		switch key := string(kv.Key); {
		case kv.Lease == 0:
		case strings.HasPrefix(key, memberPrefix+"ownership/"):
			copies = append(copies, clientv3.OpDelete(key))
		default:
			copies = append(copies, clientv3.OpPut(key, string(kv.Value)))
		}
	}
	began := r.now()
	if _, err = r.client.Txn(r.t.Context()).Then(copies...).Commit(); errors.Is(err, rpctypes.ErrNoSpace) {
		return false
	}
	require.NoError(r.t, err)
	for name := range r.actors {
		r.revoked[name] = append(r.revoked[name], checker.Interval{From: began, To: r.now()})
	}
	r.logf("%d records lose their leases", len(copies))
	return true
}

// planner returns the member that is the planner, or nil if there is none.
func (r *simulation) planner() *actor {
	var planner struct {
		OwnerID string `json:"owner_id"`
	}
	_ = json.Unmarshal(r.etcd.Value(memberPrefix+"planner/current"), &planner) // The record may not exist.
	if a := r.actors[planner.OwnerID]; a != nil && !a.stopped {
		return a
	}
	return nil
}

func (r *simulation) cut(a *actor) {
	kinds := 5
	if a.name[0] == 'm' {
		kinds = 7 // Callers rely on their watches, so these must work.
	}
	switch r.random.IntN(kinds) {
	case 0:
		a.link.Cut(etcdsim.ToServer)
		r.logf("%s cannot send", a.name)
	case 1:
		a.link.Cut(etcdsim.ToClient)
		r.logf("%s cannot receive", a.name)
	case 2:
		a.link.Cut(etcdsim.ToServer)
		a.link.Cut(etcdsim.ToClient)
		r.logf("%s is disconnected", a.name)
	case 3:
		a.link.Refuse()
		r.logf("connections of %s are refused", a.name)
	case 4:
		by := time.Duration(r.random.Int64N(int64(ttl / 3)))
		a.link.Delay(by)
		r.logf("%s has a delay of %v in each direction", a.name, by)
	default:
		a.link.SilenceWatches()
		r.logf("the watches of %s receive nothing", a.name)
	}
}
