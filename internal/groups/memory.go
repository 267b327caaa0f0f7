package groups

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/internal/etcd/session"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/retry"
)

// restPerPause spaces a member's reads of the pauses, which all members repeat while an operator sets thousands.
const restPerPause = time.Millisecond

// memory keeps a member's [session.Memory] up to date. Any member may be the only one that outlives etcd's data, so all
// do that, and not only the planner. Its reads ride on the renewals of the lease.
type memory struct {
	presence *Presence
	session  *session.Session
	listed   func() []string

	mu             sync.Mutex
	partitions     []string // the result of listed at the latest renewal
	hasCheckpoints bool
	pauses         map[string]Control
	pausesAsOf     int64 // the ModRevision of [record.ControlChanges] that pauses includes
	isReading      bool
}

// Remember makes the member's store heal the whole group if etcd loses its data, and follows the group for that until
// ctx is canceled. listed returns the partitions that the member's source lists.
func (p *Presence) Remember(ctx context.Context, listed func() []string) {
	s := p.store.Session
	m := &memory{presence: p, session: s, listed: listed, partitions: listed()}
	s.Remember(p.group, m.recall)

	untilFound, stop := context.WithCancel(ctx)
	s.ReadWithRenewals(untilFound, func() clientv3.Op { return s.Keys.AnyCheckpoint(p.group) },
		func(found *mvccpb.KeyValue) {
			if found != nil {
				m.sawCheckpoint()
				stop()
			}
		})

	changes := clientv3.OpGet(s.Keys.Control(p.group, record.ControlChanges), clientv3.WithKeysOnly())
	s.ReadWithRenewals(ctx, func() clientv3.Op { return changes },
		func(found *mvccpb.KeyValue) { m.renewed(ctx, found.GetModRevision()) })
}

func (m *memory) sawCheckpoint() {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.hasCheckpoints = true
}

// renewed handles a renewal, which has read the revision of the latest change of controls.
func (m *memory) renewed(ctx context.Context, changedAt int64) {
	// The first renewals of a new lease come before the group is healed, and may show the empty etcd.
	if m.session.Keeper.Err() != nil {
		return
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	// Tenants that the source adds during an outage have no checkpoint to lose, and no owner that would resume them.
	m.partitions = m.listed()

	if changedAt != m.pausesAsOf && !m.isReading {
		m.isReading = m.session.Go(func() { m.updatePauses(ctx, changedAt) })
	}
}

// updatePauses reads the pauses again. If that fails, the next renewal tries again.
func (m *memory) updatePauses(ctx context.Context, changedAt int64) {
	// A member that leaves closes its session, and waits for this goroutine, before it cancels ctx. If etcd is down, the
	// read would keep it from ever returning.
	ctx, leave, err := m.session.Enter(ctx)
	if err != nil {
		return
	}
	defer leave()

	pauses, isCurrent := m.readPauses(ctx, changedAt)

	m.mu.Lock()
	if isCurrent {
		m.pauses = pauses
		m.pausesAsOf = changedAt
	}

	m.mu.Unlock()

	// If ctx is canceled, no further read follows anyway.
	_ = retry.Sleep(ctx, time.Duration(len(pauses))*restPerPause)

	m.mu.Lock()
	defer m.mu.Unlock()

	m.isReading = false
}

// readPauses returns the pauses that no loss has caused. isCurrent is false if they may come from an empty etcd.
func (m *memory) readPauses(ctx context.Context, changedAt int64) (pauses map[string]Control, isCurrent bool) {
	term, err := m.session.Term(ctx)
	if err != nil {
		return nil, false
	}

	prefix := m.session.Keys.Control(m.presence.group, record.ControlPause) + "/"
	found, err := m.session.Txn.Get(ctx, prefix, clientv3.WithPrefix())
	if err != nil {
		m.session.Log.Debug("pauses not read (will retry)", zap.Error(err))
		return nil, false
	}

	pauses = make(map[string]Control)
	for _, kv := range found.Kvs {
		// Even a corrupt pause counts.
		pause, _ := record.Decode[Control](kv.Value)

		id, err := record.UnescapeSegment(strings.TrimPrefix(string(kv.Key), prefix))
		if err == nil && !pause.Lost {
			pauses[id] = pause
		}
	}

	return pauses, term.Err() == nil && found.Header.Revision >= changedAt
}

// recall returns what the member knew when it lost etcd.
func (m *memory) recall() session.Memory {
	m.mu.Lock()
	defer m.mu.Unlock()

	// A paused partition has no owner to put its checkpoint back, and would start over when its pause expires. So it gets
	// the pause of the loss instead, unless there was no checkpoint to lose. The planner then gives the expiring pause a
	// new lease, see [Reader.RepairLeases].
	pauses := make(map[string]string, len(m.pauses))
	for id, pause := range m.pauses {
		if pause.ExpiresAt.IsZero() || (!m.hasCheckpoints && time.Now().Before(pause.ExpiresAt)) {
			pauses[id] = string(record.Encode(pause))
		}
	}

	return session.Memory{
		Partitions:     slices.Concat(m.partitions, m.presence.listedByOthers()),
		HasCheckpoints: m.hasCheckpoints,
		Pauses:         pauses,
	}
}

// listedByOthers returns the group's partitions that the member lacks, except those that its source has dropped.
func (p *Presence) listedByOthers() []string {
	member := *p.stated.Load()
	dropped := DroppedByAny(map[string]MemberRecord{member.OwnerID: member})

	return slices.DeleteFunc(slices.Clone(member.Lacks), func(id string) bool { return dropped[id] })
}
