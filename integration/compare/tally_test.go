package compare_test

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit/child"
)

// tally accounts for the events that the processes of a fleet have handled. It is safe for concurrent use.
type tally struct {
	mu         sync.Mutex
	partitions []partitionTally
	disruption disruption
}

type partitionTally struct {
	next    int64     // the first event that no process has handled
	process string    // which handled the latest event
	at      time.Time // when it did
}

type disruption struct {
	longestPause time.Duration
	moves        int
	repeats      int64
}

// handledBatch is a run of consecutive events of a partition.
type handledBatch struct {
	process      string
	partition    int
	first, count int64
	at           time.Time
}

func newTally(partitions int) *tally { return &tally{partitions: make([]partitionTally, partitions)} }

// add accounts for a batch. It fails if events before the batch were missed.
func (y *tally) add(b handledBatch) error {
	y.mu.Lock()
	defer y.mu.Unlock()

	before := y.partitions[b.partition]
	y.partitions[b.partition] = partitionTally{next: max(before.next, b.first+b.count), process: b.process, at: b.at}

	y.disruption.longestPause = max(y.disruption.longestPause, b.at.Sub(before.at))
	if b.process != before.process {
		y.disruption.moves++
	}

	if b.first > before.next {
		return fmt.Errorf("%s skipped from event %d to %d in partition %d", b.process, before.next, b.first, b.partition)
	}

	y.disruption.repeats += min(b.count, before.next-b.first)
	return nil
}

// takeDisruption returns what has happened since its last call.
func (y *tally) takeDisruption() disruption {
	y.mu.Lock()
	defer y.mu.Unlock()

	taken := y.disruption
	y.disruption = disruption{}
	return taken
}

// next returns the first event of each partition that no process has handled.
func (y *tally) next() []int64 {
	y.mu.Lock()
	defer y.mu.Unlock()

	var next []int64
	for _, p := range y.partitions {
		next = append(next, p.next)
	}
	return next
}

// shares returns, by process, of how many partitions it has handled the latest event.
func (y *tally) shares() map[string]int {
	y.mu.Lock()
	defer y.mu.Unlock()

	shares := make(map[string]int)
	for _, p := range y.partitions {
		shares[p.process]++
	}
	return shares
}

// areEven reports whether the processes together have all partitions, in shares that differ by at most one.
func areEven(processes []*child.Process, shares map[string]int, partitions int) bool {
	var sizes []int
	sum := 0
	for _, process := range processes {
		sizes = append(sizes, shares[process.Name()])
		sum += shares[process.Name()]
	}
	return sum == partitions && slices.Max(sizes)-slices.Min(sizes) <= 1
}

func TestTally_CountsRepeatsAndPauses(t *testing.T) {
	y := newTally(1)
	began := time.Now()
	require.NoError(t, y.add(handledBatch{process: "a", first: 0, count: 10, at: began}))
	y.takeDisruption()

	// After 3 s, b starts at an old checkpoint. Its second batch has one old event and four new events.
	require.NoError(t, y.add(handledBatch{process: "b", first: 4, count: 5, at: began.Add(3 * time.Second)}))
	require.NoError(t, y.add(handledBatch{process: "b", first: 9, count: 5, at: began.Add(4 * time.Second)}))

	assert.Equal(t, disruption{longestPause: 3 * time.Second, moves: 1, repeats: 6}, y.takeDisruption())
	assert.Equal(t, []int64{14}, y.next())
}

func TestTally_RejectsGap(t *testing.T) {
	y := newTally(1)
	require.NoError(t, y.add(handledBatch{process: "a", first: 0, count: 10}))

	require.ErrorContains(t, y.add(handledBatch{process: "b", first: 11, count: 1}), "b skipped from event 10 to 11")
}
