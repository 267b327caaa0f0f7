package etcdsim

import "time"

// machine is the queues in which etcd's work waits. Etcd.mu guards it.
type machine struct {
	capacity Capacity
	after    func(time.Duration, func()) // see Etcd.after

	cpu   stage[task]
	log   stage[task]   // writes that wait for a sync
	apply stage[task]   // writes that are committed
	reads stage[func()] // linearizable reads that wait for their group's turn
}

// task does some work. It returns its CPU time, and what happens when that has passed.
type task func() (cost time.Duration, then func())

// stage is a queue with one worker.
type stage[T any] struct {
	waiting []T
	isBusy  bool
}

// add queues an item, and calls work unless the worker is busy.
func (s *stage[T]) add(item T, work func()) {
	s.waiting = append(s.waiting, item)
	if !s.isBusy {
		s.resume(work)
	}
}

// resume calls work if items are waiting. The worker must call it after each turn.
func (s *stage[T]) resume(work func()) {
	s.isBusy = len(s.waiting) > 0
	if s.isBusy {
		work()
	}
}

// take removes the first n items.
func (s *stage[T]) take(n int) []T {
	taken := s.waiting[:n]
	s.waiting = s.waiting[n:]

	return taken
}

// elapsed returns how long it takes to get some CPU time.
func (m *machine) elapsed(cost time.Duration) time.Duration {
	return time.Duration(float64(cost) / m.capacity.CPUs)
}

// spend calls then after some CPU time.
func (m *machine) spend(cost time.Duration, then func()) {
	m.run(func() (time.Duration, func()) { return cost, then })
}

// run runs a task when the CPU is free.
func (m *machine) run(t task) { m.cpu.add(t, m.runNext) }

func (m *machine) runNext() {
	cost, then := m.cpu.take(1)[0]()

	m.after(m.elapsed(cost), func() {
		then()
		m.cpu.resume(m.runNext)
	})
}

// propose runs a write once it is in the log, and all earlier ones are applied.
func (m *machine) propose(write task) { m.log.add(write, m.syncLog) }

func (m *machine) syncLog() {
	writes := m.log.take(len(m.log.waiting))

	m.after(m.capacity.Sync, func() {
		for _, write := range writes {
			m.apply.add(write, m.applySome)
		}

		m.log.resume(m.syncLog)
	})
}

// applySlice is the CPU time after which Go preempts the apply loop.
const applySlice = 10 * time.Millisecond

func (m *machine) applySome() {
	m.run(func() (total time.Duration, then func()) {
		for len(m.apply.waiting) > 0 && total < applySlice {
			cost, respond := m.apply.take(1)[0]()
			total += cost
			m.after(m.elapsed(total), respond)
		}

		return total, func() { m.apply.resume(m.applySome) }
	})
}

// onceApplied calls then when all writes that are committed now have been applied.
func (m *machine) onceApplied(then func()) {
	m.apply.add(func() (time.Duration, func()) { return 0, then }, m.applySome)
}

// linearize calls read when it is certain to see all earlier writes.
func (m *machine) linearize(read func()) { m.reads.add(read, m.confirmReads) }

// confirmReads serves one group of reads. Those that arrive meanwhile form the next, and so wait for two backlogs.
func (m *machine) confirmReads() {
	group := m.reads.take(len(m.reads.waiting))

	// Raft responds only between two syncs.
	var wait time.Duration
	if m.log.isBusy {
		wait = m.capacity.Sync / 2
	}

	m.after(wait, func() {
		m.onceApplied(func() {
			for _, read := range group {
				read()
			}

			m.reads.resume(m.confirmReads)
		})
	})
}
