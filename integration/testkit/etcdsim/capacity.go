package etcdsim

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/lease"
	"google.golang.org/protobuf/proto"
)

// Capacity is the speed of etcd's machine. The package documentation describes the model.
type Capacity struct {
	CPUs float64       // such as 0.1 for a tenth of one; must be positive
	Sync time.Duration // how long a sync of the Raft log takes
}

// SetCapacity limits etcd's speed from now on. Until the first call, it is infinitely fast.
func (e *Etcd) SetCapacity(c Capacity) {
	e.tb.Helper()
	if c.CPUs <= 0 {
		e.tb.Fatalf("etcdsim: Capacity.CPUs is %v, want more than 0", c.CPUs)
	}

	e.mu.Lock()
	defer e.mu.Unlock()

	if e.machine == nil {
		e.machine = &machine{after: e.after}
	}

	e.machine.capacity = c
}

// machineFor returns the machine that a link's requests wait for, or nil if they take no time. The caller must hold mu,
// as for the rest of this file.
func (e *Etcd) machineFor(l *Link) *machine {
	if l.isObserver {
		return nil
	}

	return e.machine
}

// admit processes a request when its turn comes on m, or immediately if m is nil.
func (e *Etcd) admit(ctx context.Context, m *machine, request any, respond func(proto.Message, error)) {
	if m == nil {
		respond(e.handle(request))
		return
	}

	execute := func() (time.Duration, func()) {
		cost := e.costOfRevoking(request)
		response, err := e.handle(request)

		return cost + costOfExecuting(request, response), func() { respond(response, err) }
	}

	get, _ := request.(*pb.RangeRequest)
	_, isStatus := request.(*pb.StatusRequest)
	_, isTimeToLive := request.(*pb.LeaseTimeToLiveRequest)

	m.spend(perRequest+costOfDecoding(request), func() {
		switch {
		case isWrite(request):
			m.propose(execute)
		case isStatus, get.GetSerializable():
			m.run(execute)
		case isTimeToLive:
			m.onceApplied(func() { m.run(execute) })
		default:
			m.linearize(func() {
				if ctx.Err() == nil {
					m.run(execute)
				}
			})
		}
	})
}

// costOfRevoking returns the CPU time to delete the keys of the lease that a request revokes, if it does.
func (e *Etcd) costOfRevoking(request any) time.Duration {
	revoke, _ := request.(*pb.LeaseRevokeRequest)
	if l := e.lessor.Lookup(lease.LeaseID(revoke.GetID())); l != nil {
		return time.Duration(len(l.Keys())) * perChange
	}

	return 0
}

// admitKeepAlive processes a lease renewal when its turn comes.
func (e *Etcd) admitKeepAlive(s *stream, r *pb.LeaseKeepAliveRequest) {
	m := e.machineFor(s.connection.link)
	if m == nil {
		e.keepAlive(s, r)
		return
	}

	isAnswered := false
	answer := func() {
		if !isAnswered {
			isAnswered = true
			e.keepAlive(s, r)
		}
	}

	m.spend(perMessage, func() {
		if e.lessor.Lookup(lease.LeaseID(r.GetID())) != nil {
			answer()
			return
		}

		// The grant of an unknown lease may not have been applied yet. etcd waits for that, for up to a second.
		m.onceApplied(answer)
		e.after(time.Second, answer)
	})
}

// respondToWatch sends a message on a watch stream when its turn comes.
func (e *Etcd) respondToWatch(s *stream, r *pb.WatchResponse) {
	m := e.machineFor(s.connection.link)
	if m == nil {
		s.respond(r)
		return
	}

	m.spend(perMessage+time.Duration(len(r.GetEvents()))*perKey, func() { s.respond(r) })
}
