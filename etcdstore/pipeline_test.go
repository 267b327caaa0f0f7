package etcdstore

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// pipelineTest is a pipeline whose requests the test answers.
type pipelineTest struct {
	*pipeline

	requests         chan request // as sent
	sent, superseded int
}

type request struct {
	writes []*write
	answer chan error
}

func startPipeline(t *testing.T) *pipelineTest {
	t.Helper()
	p := &pipelineTest{requests: make(chan request, writesInFlight)}
	p.pipeline = newPipeline(pipelineEnv{
		commit: func(_ context.Context, batch []*write) []error {
			r := request{batch, make(chan error)}
			p.requests <- r
			answer, outcomes := <-r.answer, make([]error, len(batch))
			for i := range outcomes {
				outcomes[i] = answer
			}
			return outcomes
		},
		sent: func(writes, superseded int) { p.sent, p.superseded = p.sent+writes, p.superseded+superseded },
	})
	t.Cleanup(p.close)
	return p
}

// fill saturates the pipeline with requests in flight, each with a write of a different owner.
func (p *pipelineTest) fill(t *testing.T) (owners []queue, requests []request) {
	t.Helper()
	owners = make([]queue, writesInFlight)
	for i := range owners {
		p.write(t, &owners[i])
		requests = append(requests, <-p.requests)
	}
	return owners, requests
}

// write queues a write of the owner, with the caller's operations.
func (p *pipelineTest) write(t *testing.T, owner *queue, ops ...clientv3.Op) *write {
	t.Helper()
	w := &write{queue: owner, done: make(chan error, 1), user: userOps{ops: ops}}
	require.True(t, p.enqueue(w))
	synctest.Wait()
	return w
}

func TestPipeline_SendsSingleWriteImmediately(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := startPipeline(t)
		for _, outcome := range []error{nil, errors.New("failed")} {
			w := p.write(t, new(queue))
			r := <-p.requests
			require.Equal(t, []*write{w}, r.writes)
			r.answer <- outcome
			require.Equal(t, outcome, <-w.done)
		}
	})
}

// While three requests are in flight, the writes of other owners wait and share the next one. Of each owner only the
// latest is sent, and the others get its outcome.
func TestPipeline_BatchesQueuedWrites(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := startPipeline(t)
		busy, inFlight := p.fill(t)
		var waiting []*write
		owners := []*queue{&busy[0], new(queue), new(queue)}
		for range 3 {
			for _, owner := range owners {
				waiting = append(waiting, p.write(t, owner))
			}
		}
		latest := waiting[len(waiting)-len(owners):]
		inFlight[1].answer <- nil
		next := <-p.requests
		require.Equal(t, latest[1:], next.writes, "the first owner still has a write in flight")
		inFlight[0].answer <- nil
		last := <-p.requests
		require.Equal(t, latest[:1], last.writes)
		for _, r := range []request{next, last, inFlight[2]} {
			r.answer <- nil
		}
		for _, w := range waiting {
			require.NoError(t, <-w.done)
		}
		require.Equal(t, writesInFlight+len(owners), p.sent)
		require.Equal(t, len(waiting)-len(owners), p.superseded)
	})
}

// etcd may reject the caller's operations, so such a write is sent alone, and neither supersedes others nor is
// superseded.
func TestPipeline_SendsOperationsAlone(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := startPipeline(t)
		_, inFlight := p.fill(t)
		var one, other queue
		first, with, last := p.write(t, &one), p.write(t, &one, clientv3.OpGet("a")), p.write(t, &one)
		another := p.write(t, &other)
		r := inFlight[0]
		for _, want := range [][]*write{{first, another}, {with}, {last}} {
			r.answer <- nil
			r = <-p.requests
			require.Equal(t, want, r.writes)
		}
		for _, r := range append(inFlight[1:], r) {
			r.answer <- nil
		}
	})
}

func TestPipeline_WithdrawsOnlyUnsentWrites(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p, owner := startPipeline(t), new(queue)
		sent, next, withdrawn := p.write(t, owner), p.write(t, owner), p.write(t, owner)
		r := <-p.requests
		require.False(t, p.withdraw(sent))
		require.True(t, p.withdraw(withdrawn))
		r.answer <- nil
		r = <-p.requests
		require.Equal(t, []*write{next}, r.writes)
		require.False(t, p.withdraw(next))
		r.answer <- nil
		synctest.Wait()
		require.Zero(t, p.active)
		require.Zero(t, p.inFlight)
		p.close()
		require.False(t, p.enqueue(&write{queue: owner}))
	})
}

func TestPipeline_CloseRejectsUnsentWrites(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := newPipeline(pipelineEnv{
			sent: func(int, int) {},
			commit: func(ctx context.Context, _ []*write) []error {
				<-ctx.Done()
				return []error{tenure.ErrOutcomeUnknown}
			},
		})

		sent := &write{queue: new(queue)}
		unsent := &write{queue: sent.queue}
		require.True(t, p.enqueue(sent))
		synctest.Wait()
		require.True(t, p.enqueue(unsent))

		p.close()
		require.Equal(t, tenure.ErrOutcomeUnknown, <-sent.done)
		require.Equal(t, tenure.ErrClosed, <-unsent.done)
	})
}

// Many owners write at random. None has two writes in flight, and they are sent in the order of the calls.
func TestPipeline_PreservesOrder(t *testing.T) {
	t.Parallel()
	random := harness.Random(t)
	synctest.Test(t, func(t *testing.T) {
		const owners, rounds = 50, 40
		var mu sync.Mutex
		inFlight, last, number := map[*queue]bool{}, map[*queue]*write{}, map[*write]int{}
		p := newPipeline(pipelineEnv{sent: func(int, int) {}, commit: func(_ context.Context, batch []*write) []error {
			mu.Lock()
			for _, w := range batch {
				assert.False(t, inFlight[w.queue], "two writes of an owner are in flight")
				assert.Greater(t, number[w], number[last[w.queue]], "a write overtakes another one")
				inFlight[w.queue], last[w.queue] = true, w
			}
			answer := time.After(time.Duration(random.IntN(1000)) * time.Microsecond)
			mu.Unlock()
			<-answer
			mu.Lock()
			defer mu.Unlock()
			for _, w := range batch {
				inFlight[w.queue] = false
			}
			return make([]error, len(batch))
		}})
		defer p.close()
		queues := make([]queue, owners)
		all := make([]*write, owners*rounds)
		for i := range all {
			mu.Lock()
			all[i] = &write{queue: &queues[random.IntN(owners)], done: make(chan error, 1)}
			number[all[i]] = i + 1
			pause := time.After(time.Duration(random.IntN(100)) * time.Microsecond)
			mu.Unlock()
			require.True(t, p.enqueue(all[i]))
			<-pause
		}
		for _, w := range all {
			require.NoError(t, <-w.done)
		}
	})
}
