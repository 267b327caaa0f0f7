// Package member runs members of a group, and callers of the store, in separate processes, so that tests can kill and
// pause them.
//
// [Start] starts a process with a [Config] in its environment, and that process calls [Run]. Its handlers consume a
// stream of numbered events, which every process derives from the stream's start time. They report each handled event
// with a single write to a pipe, so the report survives even if the process is killed.
package member

import (
	"strconv"
	"time"
)

// Config is the configuration of a member or caller.
type Config struct {
	Endpoints  []string
	Group      string // namespace/hub/group
	OwnerID    string
	Partitions int
	Weight     int
	TTL        time.Duration

	// User is the user name and password for etcd. Defaults to none.
	User string

	// DrainTimeout is how long a handler may drain. Defaults to the balancer's default.
	DrainTimeout time.Duration

	Grace  time.Duration
	Stream Stream

	// CheckpointEvery is the number of events per checkpoint.
	CheckpointEvery int64

	// FailOneIn makes a handler fail or panic before an event with probability 1/FailOneIn. Zero disables this.
	FailOneIn int

	// NoDrainOneIn makes a handler run ignore drain requests with probability 1/NoDrainOneIn. Zero disables this.
	NoDrainOneIn int

	// ReadBackOneIn makes a handler read a checkpoint back from etcd with probability 1/ReadBackOneIn. Zero disables
	// this.
	ReadBackOneIn int

	// LateTimeout is how long a handler that has lost its partition waits for etcd to reject its fence. Defaults to
	// 100 ms. With more, the handler may outlast the stop timeout.
	LateTimeout time.Duration

	// ClockRate is the rate of the clock that measures trust. Defaults to 1.
	ClockRate float64

	// Callers is the number of goroutines that call the store. If zero, the process is a member instead of a caller.
	Callers int

	// CallPause is the maximum pause between two calls.
	CallPause time.Duration

	// Quiet makes a member use less CPU time, for measurements. It logs only warnings, and buffers its handlers'
	// reports until it has been idle for a while.
	Quiet bool

	// IgnoreContext makes handlers continue after their context is canceled, to show that the checks detect it.
	IgnoreContext bool
}

func (c *Config) clockRate() float64 {
	if c.ClockRate == 0 {
		return 1
	}
	return c.ClockRate
}

// Stream is a stream of events in each partition, numbered from 0.
type Stream struct {
	// Start is when event 0 arrives, by [Now].
	Start time.Duration

	// Every is the interval between events. If zero, there are no events.
	Every time.Duration

	// Stagger is the delay of each partition's events relative to the previous partition.
	Stagger time.Duration

	// Work is how long it takes to handle an event.
	Work time.Duration
}

// at returns when an event of a partition arrives.
func (s Stream) at(partition string, sequence int64) time.Duration {
	index, _ := strconv.Atoi(partition)
	return s.Start + time.Duration(sequence)*s.Every + time.Duration(index)*s.Stagger
}

const configEnv = "TENURE_TEST_MEMBER"
