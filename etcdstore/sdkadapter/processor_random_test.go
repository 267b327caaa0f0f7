package sdkadapter

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

const randomPartitions = 6

// fleet runs programs like the guide's, and checks what they handle.
type fleet struct {
	site     *site
	random   *rand.Rand
	programs []*program
	started  int
	readers  sync.WaitGroup

	mu       sync.Mutex
	next     map[string]int64 // by partition, the first event that no program has handled
	working  map[string]bool  // the partitions whose batch a program is handling
	repeated int
}

func runFleets(t *testing.T, disturb func(f *fleet), check func(t *testing.T, f *fleet)) {
	t.Helper()
	t.Parallel()

	seeds := harness.Random(t)
	for range testkit.Trials(t, 12) {
		seed := seeds.Uint64()
		runSeeded(t, seed, randomPartitions, func(s *site) {
			f := &fleet{
				site: s, random: rand.New(rand.NewPCG(seed, 0)), next: make(map[string]int64), working: make(map[string]bool),
			}

			// Events arrive between the disturbances.
			const steps, perStep = 20, 30
			f.join()
			for range steps {
				s.hub.add(perStep)
				elapse(f.upTo(4 * time.Second))
				disturb(f)
			}

			elapse(patience)
			for len(f.programs) > 0 {
				f.leave()
			}

			f.readers.Wait()
			for id, c := range s.read().Checkpoints.All() {
				require.EqualValues(s.t, steps*perStep-1, c.Position.SequenceNumber(), "partition %s", id)
			}

			require.Len(s.t, f.next, randomPartitions)
			check(s.t, f)
		})
	}
}

func (f *fleet) upTo(limit time.Duration) time.Duration {
	return time.Duration(f.random.Int64N(int64(limit)))
}

func (f *fleet) join() {
	f.started++
	p := f.site.start(fmt.Sprint("member-", f.started))
	f.programs = append(f.programs, p)

	f.readers.Go(func() {
		for {
			client := p.NextPartitionClient(context.Background())
			if client == nil {
				return
			}

			f.readers.Go(func() { f.read(client) })
		}
	})
}

// leave sends the oldest program SIGTERM.
func (f *fleet) leave() {
	f.programs[0].cancel()
	f.programs = f.programs[1:]
}

func (f *fleet) joinOrLeave() {
	if len(f.programs) > 1 && f.random.IntN(2) == 0 {
		f.leave()
	} else {
		f.join()
	}
}

func (f *fleet) read(client *PartitionClient) {
	defer func() { _ = client.Close(context.Background()) }()

	for {
		waiting, cancel := context.WithTimeout(context.Background(), time.Second)
		events, err := client.ReceiveEvents(waiting, 7, nil)
		cancel()

		switch {
		case errors.Is(err, context.DeadlineExceeded):
			continue
		case err != nil:
			return
		}

		f.handle(client.PartitionID(), numbersOf(events))
		if client.UpdateCheckpoint(context.Background(), events[len(events)-1], nil) != nil {
			return
		}
	}
}

// handle takes half of the stop timeout for a batch, so no two may ever overlap.
func (f *fleet) handle(id string, numbers []int64) {
	t := f.site.t

	f.mu.Lock()
	assert.False(t, f.working[id], "two programs handle partition %s", id)
	f.working[id] = true

	for _, n := range numbers {
		assert.LessOrEqual(t, n, f.next[id], "partition %s has passed over events", id)
		if n < f.next[id] {
			f.repeated++
		}

		f.next[id] = max(f.next[id], n+1)
	}

	f.mu.Unlock()

	<-time.After(500 * time.Millisecond)

	f.mu.Lock()
	defer f.mu.Unlock()

	f.working[id] = false
}

func TestFleet_RepeatsNothingInPlannedMoves(t *testing.T) {
	runFleets(t, (*fleet).joinOrLeave, func(t *testing.T, f *fleet) {
		t.Helper()
		require.Zero(t, f.repeated)
	})
}

func TestFleet_MissesNothingUnderFaults(t *testing.T) {
	disturb := func(f *fleet) {
		s := f.site
		network := f.programs[f.random.IntN(len(f.programs))].network
		outage := f.upTo(20 * time.Second)

		switch f.random.IntN(4) {
		case 0:
			f.joinOrLeave()
		case 1:
			network.Refuse()
			elapse(outage)
			network.Heal()
		case 2:
			s.etcd.Stop()
			elapse(outage)
			s.etcd.Start()
		case 3:
			s.hub.refuse(errors.New("the hub is down"))
			elapse(outage)
			s.hub.refuse(nil)
		}
	}

	runFleets(t, disturb, func(*testing.T, *fleet) {})
}
