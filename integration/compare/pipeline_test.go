package compare_test

import (
	"context"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// benchPipeline compares the rate into a destination that acknowledges later with its limit, in virtual time.
func benchPipeline(t *testing.T, m mode) figures {
	limit := []float64{16_000}

	s := interleave(t, m.longRounds(), backlogIntoPipeline(1), backlogIntoPipeline(2), backlogIntoPipeline(4))
	return figures{
		"1 partition":  moreIsBetter(s[0][rate], limit),
		"2 partitions": moreIsBetter(s[1][rate], limit),
		"4 partitions": moreIsBetter(s[2][rate], limit),
	}
}

// backlogIntoPipeline measures the acknowledged events per second in a consumer's first 20 s, with default options.
func backlogIntoPipeline(partitions int) candidate {
	const length = 20 * time.Second
	fetch := func(_ context.Context, _ string, after tenure.Position) (page consumer.Page[int], _ error) {
		for n := range int64(1000) {
			page.Events = append(page.Events, consumer.Event[int]{Position: tenure.At(after.SequenceNumber() + 1 + n)})
		}
		return page, nil
	}

	return inVirtualTime(func(t *testing.T) measures {
		p := &pipeline{queue: make(chan func(), 2*pipelineBatch)}
		defer inBackground(t, p.run)()

		source := consumer.Source{Group: groupOf("pipeline"), Partitions: balancer.Fixed(harness.Partitions(partitions)...)}
		stream := consumer.Poll(source, time.Second, fetch)
		defer joinSimulated(t, etcdsim.New(t, rand.Uint64()), stream, consumer.Loop(time.Minute, p.feed), 1)()
		<-time.After(length)

		return measures{rate: float64(p.acked.Load()) / length.Seconds()}
	})
}

const (
	pipelineBatch   = 1600
	pipelineWait    = 3 * time.Second
	pipelineRequest = 100 * time.Millisecond
)

// pipeline is that of a log shipper. It sends one batch at a time, when that is full or old. An input cannot flush it.
type pipeline struct {
	queue chan func() // acknowledges an event
	acked atomic.Int64
}

func (p *pipeline) feed(ctx context.Context, r *consumer.Receiver[int]) error {
	for {
		events, err := r.Receive(ctx, 100)
		if err != nil {
			return err
		}

		for _, e := range events {
			p.queue <- e.Ack
		}
	}
}

func (p *pipeline) run(ctx context.Context) error {
	var batch []func()
	var due <-chan time.Time
	for {
		select {
		case ack := <-p.queue:
			if batch = append(batch, ack); len(batch) == 1 {
				due = time.After(pipelineWait)
			}
			if len(batch) < pipelineBatch {
				continue
			}
		case <-due:
		case <-ctx.Done():
			return nil
		}

		<-time.After(pipelineRequest)
		for _, ack := range batch {
			ack()
		}

		p.acked.Add(int64(len(batch)))
		batch = nil
		due = nil
	}
}
