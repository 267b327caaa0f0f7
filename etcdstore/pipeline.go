package etcdstore

import (
	"context"
	"runtime"
	"slices"
	"sync"

	"github.com/tenure-go/tenure"
)

// writesInFlight is the maximum number of checkpoint requests in flight. etcd applies them sequentially, so more
// requests would only make the batches smaller.
const writesInFlight = 3

// minBatchLimit is the lowest limit on a batch: up to this many waiting writes are not spread over several requests. A
// request costs as much as about 20 writes, and this many still fit in one transaction.
const minBatchLimit = 60

// pipeline is a group commit for checkpoints. A write is sent immediately if fewer than writesInFlight requests are in
// flight. At that limit, it waits in its claim's queue, and shares the next request with the writes of other queues.
//
// Each queue has at most one write in flight, so its writes stay in order, and the outcome of each is known before the
// next is sent. A write supersedes the writes queued before it, which share its outcome.
type pipeline struct {
	env pipelineEnv

	lifetime context.Context // cancels the requests in flight
	end      context.CancelCauseFunc
	running  sync.WaitGroup

	mu       sync.Mutex
	ready    []*queue // queues with waiting writes and none in flight, in order of arrival
	active   int      // the number of queues with a write that is waiting or in flight
	inFlight int      // requests, including the next one of each sendAll
	taking   int      // how many of those have yet to take their batch
}

// pipelineEnv holds the pipeline's dependencies. Tests replace them to run without etcd.
type pipelineEnv struct {
	// commit sends writes of different queues in one request, if they fit, and returns the outcome of each. In a
	// store, it is [commitWrites].
	commit func(ctx context.Context, batch []*write) []error

	// sent reports the number of writes in a request, and how many others they superseded.
	sent func(writes, superseded int)
}

// queue holds the pending writes of one claim, in call order.
type queue struct {
	waiting []*write
	busy    bool // whether a write is in flight
}

func newPipeline(env pipelineEnv) *pipeline {
	p := &pipeline{env: env}
	p.lifetime, p.end = context.WithCancelCause(context.Background())
	return p
}

// enqueue queues a write for [pipeline.sendAll], which sends its outcome on w.done. It returns false if the pipeline is
// closed.
func (p *pipeline) enqueue(w *write) bool {
	w.done = make(chan error, 1)

	p.mu.Lock()
	defer p.mu.Unlock()

	if p.lifetime.Err() != nil {
		return false
	}

	q := w.queue
	if len(q.waiting) == 0 && !q.busy {
		p.active++
		p.ready = append(p.ready, q)
	}

	q.waiting = append(q.waiting, w)
	p.dispatch()

	return true
}

// withdraw removes a write from its queue. It returns false if the write was sent, was superseded by one that was, or
// already has its outcome.
func (p *pipeline) withdraw(w *write) bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	q := w.queue
	i := slices.Index(q.waiting, w)
	if i < 0 {
		return false
	}

	q.waiting = slices.Delete(q.waiting, i, i+1)

	// A ready queue has at least one write.
	if len(q.waiting) == 0 && !q.busy {
		p.ready = slices.DeleteFunc(p.ready, func(r *queue) bool { return r == q })
		p.active--
	}

	return true
}

// dispatch starts a sender for the waiting writes if another request is allowed and no sender is about to take them.
// The caller must hold the mutex.
func (p *pipeline) dispatch() {
	needsSender := len(p.ready) > 0 && p.taking == 0
	if needsSender && p.inFlight < writesInFlight {
		p.inFlight++
		p.taking++
		p.running.Go(p.sendAll)
	}
}

// sendAll sends batches until no writes are waiting.
func (p *pipeline) sendAll() {
	for {
		// The callers that the last response has woken often write again immediately. If we took the batch before they
		// have run, they would miss this request, and batches would be smaller.
		runtime.Gosched()

		batch := p.take()
		if batch == nil {
			return
		}

		// See [commitWrites]. Each caller waits for its outcome in [Store.await].
		outcomes := p.env.commit(p.lifetime, batch)
		p.unblock(batch)

		// A superseded write is only as durable as the one that replaced it, so its caller has waited until now.
		for i, w := range batch {
			for _, earlier := range w.superseded {
				earlier.done <- outcomes[i]
			}

			w.done <- outcomes[i]
		}
	}
}

// take returns the writes for the next request, one from each queue. If there are none, the caller's request no longer
// counts as in flight.
func (p *pipeline) take() []*write {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.taking--

	// Closing cancels a request, which unblocks the writes behind it. If we took those, their callers would get an
	// unknown outcome for a checkpoint that was never sent.
	if p.lifetime.Err() != nil {
		p.rejectReady()
	}

	var batch []*write
	superseded := 0

	// If one request took all ready queues, the other two would stay idle. So each takes about its part.
	evenPart := (p.active + writesInFlight - 1) / writesInFlight
	limit := max(minBatchLimit, evenPart)

	for len(p.ready) > 0 && len(batch) < limit {
		q := p.ready[0]
		w := q.next()

		// etcd may reject the whole request because of a caller's operations, which must not fail other callers' writes.
		alone := !w.isPlain()
		if alone && len(batch) > 0 {
			break
		}

		p.ready = p.ready[1:]
		q.remove(w)
		superseded += len(w.superseded)
		batch = append(batch, w)

		if alone {
			break
		}
	}

	if batch == nil {
		p.inFlight--
	} else {
		p.env.sent(len(batch), superseded)
	}

	// Another sender takes the writes that did not fit.
	p.dispatch()

	return batch
}

// rejectReady fails the writes of all ready queues with [tenure.ErrClosed]. The caller must hold the mutex.
func (p *pipeline) rejectReady() {
	for _, q := range p.ready {
		for _, w := range q.waiting {
			w.done <- tenure.ErrClosed
		}

		q.waiting = nil
		p.active--
	}

	p.ready = nil
}

// next returns the write to send next, and records which writes it supersedes.
func (q *queue) next() *write {
	n := 0
	for n+1 < len(q.waiting) && q.waiting[n+1].supersedes(q.waiting[n]) {
		n++
	}

	w := q.waiting[n]
	w.superseded = q.waiting[:n:n]

	return w
}

// remove dequeues the write that next returned, along with the writes that it supersedes.
func (q *queue) remove(w *write) {
	q.waiting = q.waiting[len(w.superseded)+1:]
	q.busy = true
	if len(q.waiting) == 0 {
		// Otherwise an idle partition would keep its last writes in memory.
		q.waiting = nil
	}
}

// unblock makes the next writes of a batch's queues ready. The caller must call take afterwards.
func (p *pipeline) unblock(batch []*write) {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.taking++
	for _, w := range batch {
		p.release(w.queue)
	}
}

// release makes the next write of a queue ready. The caller must hold the mutex.
func (p *pipeline) release(q *queue) {
	q.busy = false

	// Append, so that a busy partition does not delay the others.
	if len(q.waiting) > 0 {
		p.ready = append(p.ready, q)
	} else {
		p.active--
	}
}

// close cancels the requests in flight and stops the pipeline.
func (p *pipeline) close() {
	// enqueue checks the lifetime under the mutex, so it starts no sender after we have begun to wait.
	p.mu.Lock()
	p.end(tenure.ErrClosed)
	p.mu.Unlock()

	p.running.Wait()
}
