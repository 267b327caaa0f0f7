package session

import (
	"maps"
	"sync"

	"github.com/tenure-go/tenure"
)

// Memory is what a process knows about a whole group. If etcd loses its data, package heal needs it to keep the group
// from starting over.
type Memory struct {
	// Partitions are those of all owners, in any order.
	Partitions []string

	// HasCheckpoints is false if the group has no position to lose.
	HasCheckpoints bool

	// Pauses has the values of the pauses that no loss has caused, by partition ID.
	Pauses map[string]string
}

// memories is the part of a session that outlasts a loss of etcd's data.
type memories struct {
	mu       sync.Mutex
	recalls  map[tenure.Group]func() Memory
	revision int64
}

// Remember makes recall the source of a group's [Memory]. It is called only after etcd has lost data.
func (s *Session) Remember(group tenure.Group, recall func() Memory) {
	s.memories.mu.Lock()
	defer s.memories.mu.Unlock()

	if s.memories.recalls == nil {
		s.memories.recalls = make(map[tenure.Group]func() Memory)
	}

	s.memories.recalls[group] = recall
}

// Remembered returns the arguments of [Session.Remember].
func (s *Session) Remembered() map[tenure.Group]func() Memory {
	s.memories.mu.Lock()
	defer s.memories.mu.Unlock()

	return maps.Clone(s.memories.recalls)
}

// HighestRevision returns the highest revision of etcd that a renewal of the lease has seen.
func (s *Session) HighestRevision() int64 {
	s.memories.mu.Lock()
	defer s.memories.mu.Unlock()

	return s.memories.revision
}

// ForgetRevision resets [Session.HighestRevision], after the session has adopted another history of etcd.
func (s *Session) ForgetRevision() {
	s.memories.mu.Lock()
	defer s.memories.mu.Unlock()

	s.memories.revision = 0
}

func (m *memories) observe(revision int64) {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.revision = max(m.revision, revision)
}
