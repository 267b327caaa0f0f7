package integration_test

import (
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/internal/checker"
	"github.com/tenure-go/tenure/integration/internal/member"
	"github.com/tenure-go/tenure/integration/internal/tenurebin"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/child"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

const (
	ttl = 2 * time.Second

	// awaitTimeout is the default timeout of a wait.
	awaitTimeout = child.Timeout

	// logTail is the number of log entries per consumer that a failed test prints.
	logTail = 40
)

// testFleet is a set of "tenure consume" processes that share a stream and an etcd. It records their output.
type testFleet struct {
	*observations

	t      *testing.T
	stream stream
	client *clientv3.Client // nil with --dev
	flags  []string

	consumers map[string]*child.Process

	ending   map[string]bool // may exit
	exited   map[string]int  // exit codes
	prints   map[consumerPartition][]printed
	seen     map[string][]int // how often an event was printed, by partition and sequence number
	covered  map[string]int64 // first event that was not printed, by partition
	reader   map[string]string
	repeated int
	entries  map[string][]logEntry

	// From etcd:
	owner        map[string]string          // by partition
	checkpointed map[consumerPartition]bool // by the owner at the time
}

// consumerPartition is a partition with one of its consumers.
type consumerPartition struct{ consumer, partition string }

// printed is a printed event, with the time at which the test received it.
type printed struct {
	at       time.Time
	sequence int64
}

// newFleet returns a fleet without consumers. If there are no endpoints, flags must name the etcd.
func newFleet(t *testing.T, stream stream, endpoints []string, flags ...string) *testFleet {
	t.Helper()
	testkit.SkipIfShort(t)
	common := []string{"--log-level", "debug", "--ttl", ttl.String(), "--checkpoint-interval", "1s"}
	f := &testFleet{
		t: t, stream: stream, flags: slices.Concat(common, stream.flags(), flags),
		observations: &observations{},
		consumers:    make(map[string]*child.Process),
		ending:       make(map[string]bool),
		exited:       make(map[string]int),
		prints:       make(map[consumerPartition][]printed),
		seen:         make(map[string][]int),
		covered:      make(map[string]int64),
		reader:       make(map[string]string),
		entries:      make(map[string][]logEntry),
		owner:        make(map[string]string),

		checkpointed: make(map[consumerPartition]bool),
	}
	t.Cleanup(f.killAll)
	if len(endpoints) > 0 {
		f.flags = append(f.flags, "--endpoints", strings.Join(endpoints, ","))
		f.client = etcdtest.NewClient(t, endpoints)
		f.followRecords()
	}
	return f
}

// killAll kills the running consumers. If the test failed, it also prints the end of their logs.
func (f *testFleet) killAll() {
	f.mu.Lock()
	for name := range f.consumers {
		f.ending[name] = true
	}
	f.mu.Unlock()
	for _, c := range f.consumers {
		c.Kill()
	}
	if !f.t.Failed() {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, name := range f.names() {
		entries := slices.Clone(f.entries[name])
		entries = slices.DeleteFunc(entries, func(e logEntry) bool { return e.Level == "debug" })
		entries = entries[max(0, len(entries)-logTail):]
		f.t.Logf("end of %s's log:", name)
		for _, entry := range entries {
			f.t.Log(entry.Line)
		}
	}
}

func (f *testFleet) names() []string {
	var names []string
	for name := range f.consumers {
		names = append(names, name)
	}
	slices.Sort(names)
	return names
}

func (f *testFleet) start(names ...string) {
	f.t.Helper()
	for _, name := range names {
		c, err := startConsumer(name, tenurebin.Path(f.t), f.stream.connectionString(), f.flags, f)
		require.NoError(f.t, err)
		f.consumers[name] = c
	}
}

// signal sends a signal. After SIGTERM or SIGKILL, the consumer may exit.
func (f *testFleet) signal(name string, signal syscall.Signal) {
	f.t.Helper()
	if signal == syscall.SIGTERM || signal == syscall.SIGKILL {
		f.mu.Lock()
		f.ending[name] = true
		f.mu.Unlock()
	}
	require.NoError(f.t, f.consumers[name].Signal(signal))
}

// leave stops consumers with SIGTERM, and checks that they exit successfully.
func (f *testFleet) leave(names ...string) {
	f.t.Helper()
	for _, name := range names {
		f.signal(name, syscall.SIGTERM)
	}
	for _, name := range names {
		f.await(name+" exits", func() bool { return f.hasExited(name) })
		f.mu.Lock()
		require.Zero(f.t, f.exited[name], "%s's exit code after SIGTERM", name)
		f.mu.Unlock()
	}
}

// Printed implements [consumerObserver].
func (f *testFleet) Printed(consumer string, event tenurebin.Event) {
	f.mu.Lock()
	defer f.mu.Unlock()
	p := event.Partition
	if event.Body != f.stream.body(p, event.SequenceNumber) {
		f.entries[consumer] = append(f.entries[consumer], logEntry{Line: "printed with a wrong body: " + event.Body})
	}
	at := consumerPartition{consumer, p}
	f.prints[at] = append(f.prints[at], printed{time.Now(), event.SequenceNumber})
	for int64(len(f.seen[p])) <= event.SequenceNumber {
		f.seen[p] = append(f.seen[p], 0)
	}
	f.seen[p][event.SequenceNumber]++
	if f.seen[p][event.SequenceNumber] > 1 {
		f.repeated++
	}
	for f.covered[p] < int64(len(f.seen[p])) && f.seen[p][f.covered[p]] > 0 {
		f.covered[p]++
	}
	f.reader[p] = consumer
	f.changed = true
}

// Logged implements [consumerObserver].
func (f *testFleet) Logged(consumer string, entry logEntry) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.entries[consumer] = append(f.entries[consumer], entry)
	f.changed = true
}

// Exited implements [consumerObserver].
func (f *testFleet) Exited(consumer string, status int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.exited[consumer] = status
	f.changed = true
}

// followRecords records owners and checkpoints until the test ends.
func (f *testFleet) followRecords() {
	recorder := checker.Record(f.client, "", member.Now, func(changes []checker.Change) {
		f.update(func() {
			for _, c := range changes {
				switch c.Kind {
				case checker.Ownership:
					f.owner[c.Partition] = c.OwnerID
				case checker.Checkpoint:
					f.checkpointed[consumerPartition{f.owner[c.Partition], c.Partition}] = true
				}
			}
		})
	})
	f.t.Cleanup(recorder.Stop)
}

// await waits until condition is true. It fails if a consumer exits unexpectedly.
func (f *testFleet) await(what string, condition func() bool) {
	f.t.Helper()
	exited := func() string {
		for name, status := range f.exited {
			if !f.ending[name] {
				return fmt.Sprintf("%s exited with code %d", name, status)
			}
		}
		return ""
	}
	f.observations.await(f.t, what, condition, exited, func() string {
		return fmt.Sprintf("owners: %v\nreaders: %v\nprinted: %v", f.owner, f.reader, f.covered)
	})
}

// hasExited reports whether a consumer has exited. The caller must hold the mutex, as conditions do.
func (f *testFleet) hasExited(name string) bool {
	_, exited := f.exited[name]
	return exited
}

// awaitShared waits until the consumers own and read all partitions, in shares that differ by at most one.
func (f *testFleet) awaitShared(names ...string) {
	f.t.Helper()
	partitions := len(f.stream.last())
	began := time.Now()
	f.await(fmt.Sprintf("%v share the partitions", names), func() bool {
		shares := make(map[string]int)
		for partition, reader := range f.reader {
			if f.client != nil && f.owner[partition] != reader {
				return false
			}
			shares[reader]++
		}
		total := 0
		for _, name := range names {
			if shares[name] < partitions/len(names) {
				return false
			}
			total += shares[name]
		}
		return total == partitions
	})
	f.t.Logf("%d partitions shared by %v after %v", partitions, names, time.Since(began).Round(time.Millisecond))
}

// awaitCheckpoints waits until a consumer has checkpointed all its partitions, and returns them.
func (f *testFleet) awaitCheckpoints(name string) (held []string) {
	f.t.Helper()
	f.await(name+" has checkpointed all its partitions", func() bool {
		held = nil
		for partition, owner := range f.owner {
			if owner == name {
				held = append(held, partition)
			}
		}
		missing := func(partition string) bool { return !f.checkpointed[consumerPartition{name, partition}] }
		return len(held) > 0 && !slices.ContainsFunc(held, missing)
	})
	slices.Sort(held)
	return held
}

// reassignment describes how another consumer continued a partition.
type reassignment struct {
	partition string
	by        string
	after     time.Duration // from the end of the old consumer to the first event of the new one
	first     int64         // first event of the new consumer
	repeated  int64         // number of events that both printed
}

// awaitReassigned waits until other consumers read all partitions of a stopped one. It also returns the longest
// interruption.
func (f *testFleet) awaitReassigned(
	from string, held []string, since time.Time,
) (all []reassignment, longest time.Duration) {
	f.t.Helper()
	firsts := func(partition string) (next reassignment, found bool) {
		for at, lines := range f.prints {
			if at.partition != partition || at.consumer == from {
				continue
			}
			i, _ := slices.BinarySearchFunc(lines, since, func(p printed, t time.Time) int { return p.at.Compare(t) })
			if i == len(lines) || found && lines[i].at.Sub(since) >= next.after {
				continue
			}
			found = true
			next = reassignment{partition: partition, by: at.consumer, after: lines[i].at.Sub(since), first: lines[i].sequence}
		}
		return next, found
	}
	f.await(fmt.Sprintf("others read %s's partitions %v", from, held), func() bool {
		all = nil
		for _, partition := range held {
			taken, found := firsts(partition)
			if !found {
				return false
			}
			all = append(all, taken)
		}
		return true
	})
	f.mu.Lock()
	defer f.mu.Unlock()
	for i, taken := range all {
		longest = max(longest, taken.after)
		if before := f.prints[consumerPartition{from, taken.partition}]; len(before) > 0 {
			all[i].repeated = max(0, before[len(before)-1].sequence-taken.first+1)
		}
	}
	return all, longest
}

// awaitCaughtUp waits until all current events of the stream are printed, and returns their number.
func (f *testFleet) awaitCaughtUp() (events int64) {
	f.t.Helper()
	last := f.stream.last()
	for _, sequence := range last {
		events += sequence + 1
	}
	f.await("every event is printed", func() bool {
		for partition, sequence := range last {
			if f.covered[partition] <= sequence {
				return false
			}
		}
		return true
	})
	return events
}

// logged returns a consumer's log entries with this message.
func (f *testFleet) logged(consumer, message string) []logEntry {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.loggedLocked(consumer, message)
}

// loggedLocked is logged for callers that hold the mutex, such as conditions.
func (f *testFleet) loggedLocked(consumer, message string) []logEntry {
	var found []logEntry
	for _, entry := range f.entries[consumer] {
		if entry.Message == message {
			found = append(found, entry)
		}
	}
	return found
}
