package simulation

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"
)

// scenario is everything that determines a run. Each zero value is the simplest choice, which the shrinker tries.
type scenario struct {
	Seed     uint64 // of network delays, keys and the order of goroutines
	Machines int    // that have a process at the start

	Options fleetOptions `json:",omitzero"`
	Groups  []groupSpec  // Each process has one member of each.
	Steps   []step       `json:",omitzero"`
}

// fleetOptions is what all members of a process have in common. Most fields are those of balancer.Options.
type fleetOptions struct {
	LeaseTTL, Grace, DrainTimeout, CheckpointInterval, StallLimit duration `json:",omitzero"`
	RebalanceDelay, SourceInterval                                duration `json:",omitzero"`

	Check       bool     `json:",omitzero"` // It fails whenever calls fail on its machine.
	StableNames bool     `json:",omitzero"` // A machine's processes have the same owner ID. Grace implies it.
	ByCount     bool     `json:",omitzero"` // even if the stream is dense
	MixedGrace  bool     `json:",omitzero"` // Only every other machine has the Grace.
	Latency     duration `json:",omitzero"` // to etcd, in each direction

	// Internal limits, which are small enough for a few partitions to reach them. 0 is the default.
	PageSize, InboxSize int `json:",omitzero"`

	// By machine. Further machines have the default.
	Weights, Capacities []int     `json:",omitzero"`
	ClockRates          []float64 `json:",omitzero"`
}

// groupSpec describes a group's program and its work.
type groupSpec struct {
	Kind       kind `json:",omitzero"`
	Partitions int

	Without  []int `json:",omitzero"` // machines whose processes are not members
	Unlisted bool  `json:",omitzero"` // The source of machine 0 does not list partition 0.
	Mixed    bool  `json:",omitzero"` // Of processors, every third machine runs a member instead.

	Program    program    `json:",omitzero"`
	Input      input      `json:",omitzero"`
	Dependency dependency `json:",omitzero"`
}

// hasGeneration reports whether the stream states one from the start.
func (s groupSpec) hasGeneration() bool {
	return s.Program.Hub || (s.Program.Bounds && !s.Input.Unnamed)
}

type kind string

const (
	kindConsumer kind = ""
	kindJob      kind = "job"
	kindPlain    kind = "plain"   // a balancer.Handler that marks and checkpoints
	kindCallers  kind = "callers" // no members, but goroutines that call etcdstore with short timeouts

	kindProcessors kind = "processors" // loops that make the four calls of etcdstore.CheckpointStore
)

// program is what a deploy can change. The options are those of packages consumer and job.
type program struct {
	// Handler is consumer.Each or job.Whole by default. A consumer's can also be "batch", a job's "steps" or
	// "interruptible", and either's "ledger". "window" and "flush" are the two programs with a consumer.Loop.
	Handler     string `json:",omitzero"`
	Snapshots   bool   `json:",omitzero"` // "flush" starts after its snapshot, if the steps permit that.
	Checkpoints bool   `json:",omitzero"` // "flush" calls Receiver.Checkpoint after each batch.
	Nacks       bool   `json:",omitzero"` // "window" calls Nack as soon as a request fails.
	NacksAll    bool   `json:",omitzero"` // "flush" passes the error of a batch to the Nack of each event.
	Tables      int    `json:",omitzero"` // "flush" divides a batch among that many requests, unless it has snapshots.
	JoinsErrors bool   `json:",omitzero"` // Each error is joined with another, which does not change its class.

	Bounds bool `json:",omitzero"` // The stream has bounds and a generation.
	Blocks bool `json:",omitzero"` // It has a reader that waits for events, instead of consumer.Poll.
	Dense  bool `json:",omitzero"` // With Bounds, the group balances by load.
	Hub    bool `json:",omitzero"` // It has all that an event hub has. That implies Bounds and Blocks.

	DefaultLag bool `json:",omitzero"` // It has no Source.Lag, so not each call of Bounds is that of a run.
	Latest     bool `json:",omitzero"` // A new group starts at the latest event.

	RetryFailed bool `json:",omitzero"` // for jobs

	// For processors, whose Concurrency is the number of checkpoints in flight.
	OnlyOffsets bool     `json:",omitzero"`
	Deadline    duration `json:",omitzero"` // of each call

	Concurrency, BatchSize, SkipAfter, MaxConsecutiveSkips, MaxAttempts int      `json:",omitzero"`
	CheckpointCount, ReadAhead, BufferBytes                             int      `json:",omitzero"`
	BatchWait, RetryDelay                                               duration `json:",omitzero"`
}

func (p program) hasLedger() bool           { return p.Handler == "ledger" }
func (p program) isLoop() bool              { return p.Handler == "window" || p.Handler == "flush" }
func (p program) concurrency() int          { return max(p.Concurrency, 1) }
func (p program) maxSkips() int             { return cmp.Or(p.MaxConsecutiveSkips, 10) }
func (p program) maxAttempts() int          { return cmp.Or(p.MaxAttempts, 10) }
func (p program) retryDelay() time.Duration { return p.RetryDelay.or(time.Second) }

func (p program) batchSize() int {
	if p.Handler == "" {
		return 1
	}

	return max(p.BatchSize, 1)
}

// window returns the most events that a Loop holds, counted from the oldest one that is not acknowledged.
func (p program) window() int {
	if p.Handler == "window" {
		return 2 * p.batchSize()
	}

	return p.batchSize()
}

// input is a group's work.
type input struct {
	Backlog  int      `json:",omitzero"` // events per partition at the start, or further steps per part
	Every    duration `json:",omitzero"` // between the events of a partition; 0 for none
	Silent   int      `json:",omitzero"` // so many partitions get no regular events
	Keys     int      `json:",omitzero"`
	PageSize int      `json:",omitzero"`
	Gaps     bool     `json:",omitzero"` // in the sequence numbers, also at the end of a page
	Unnamed  bool     `json:",omitzero"` // The bounds state no generation until the broker is upgraded.

	EndsWithFaults bool `json:",omitzero"` // No event arrives after the last step.
}

// dependency is the service that a handler calls.
type dependency struct {
	PerRequest, PerEvent duration `json:",omitzero"` // the time that it takes
	Takeover, Connection duration `json:",omitzero"` // how long a ledger waits for these

	MaxEvents int     `json:",omitzero"` // per request
	TooLarge  failure `json:",omitzero"` // how it rejects more
	RateLimit int     `json:",omitzero"` // requests per second; further ones get a RetryAfter
}

// step is a fault or an action. It undoes itself or lasts forever, and does nothing if it does not apply. So any subset
// of a scenario's steps is a scenario too.
type step struct {
	After duration `json:",omitzero"` // the start of the previous step
	On    string   `json:",omitzero"` // It then waits for this moment, and hits its partition and process.

	Do  string   // a key of actions
	How string   `json:",omitzero"` // a variant of that, often a failure
	For duration `json:",omitzero"`

	Group, Partition, Machine int      `json:",omitzero"`
	N                         int      `json:",omitzero"` // an amount, from 0 to 6
	Slow                      duration `json:",omitzero"` // how long a call takes to fail
}

// duration is a time.Duration that is readable in JSON.
type duration time.Duration

const (
	milli  = duration(time.Millisecond)
	second = duration(time.Second)

	// never is later than the end of any run, and forever is the duration of a step that is not undone.
	never   = 1000 * time.Hour
	forever = duration(never)
)

func (d duration) get() time.Duration                      { return time.Duration(d) }
func (d duration) or(fallback time.Duration) time.Duration { return cmp.Or(d.get(), fallback) }

func (d duration) MarshalText() ([]byte, error) {
	if d == forever {
		return []byte("forever"), nil
	}

	return []byte(d.get().String()), nil
}

func (d *duration) UnmarshalText(text []byte) error {
	parsed, err := time.ParseDuration(strings.Replace(string(text), "forever", never.String(), 1))
	*d = duration(parsed)
	return err
}

// has reports whether the scenario has a step with one of these actions.
func (s scenario) has(actions ...string) bool {
	return slices.ContainsFunc(s.Steps, func(one step) bool { return slices.Contains(actions, one.Do) })
}

// hasGroup reports whether the scenario has a group of this kind.
func (s scenario) hasGroup(of kind) bool {
	return slices.ContainsFunc(s.Groups, func(g groupSpec) bool { return g.Kind == of })
}

// format returns the scenario as JSON, with one line for each group and step.
func (s scenario) format() string {
	const layout = `{
  "Seed": %d,
  "Machines": %d,
  "Options": %s,
  "Groups": %s,
  "Steps": %s
}
`
	return fmt.Sprintf(layout, s.Seed, s.Machines, encode(s.Options), encodeLines(s.Groups), encodeLines(s.Steps))
}

func encodeLines[T any](all []T) string {
	var lines []string
	for _, one := range all {
		lines = append(lines, "\n    "+encode(one))
	}

	return "[" + strings.Join(lines, ",") + "\n  ]"
}

func encode(value any) string {
	text, err := json.Marshal(value)
	if err != nil {
		panic(err)
	}

	return string(text)
}

// parseScenario rejects what it does not know, so that a stored scenario cannot silently lose its meaning.
func parseScenario(text []byte) (s scenario, _ error) {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&s); err != nil {
		return s, err
	}

	isEmpty := func(g groupSpec) bool { return g.Partitions < 1 }
	if s.Machines < 1 || len(s.Groups) == 0 || slices.ContainsFunc(s.Groups, isEmpty) {
		return s, fmt.Errorf("got %d machines and the groups %s, want a machine, and groups with partitions",
			s.Machines, encode(s.Groups))
	}

	var problems []error
	for _, one := range s.Steps {
		problems = append(problems, one.validate())
	}

	return s, errors.Join(problems...)
}

func (s step) validate() error {
	for _, field := range []struct {
		name, value string
		allowed     []string
	}{
		{"Do", s.Do, slices.Sorted(maps.Keys(actions()))},
		{"How", s.How, append(variantsOf(s.Do), "")},
		{"On", s.On, []string{
			"", "planner", "failure", "success", "skip", "ownership/", "checkpoint/", "control/finished/", "control/attempts/",
			"partial assignment",
		}},
	} {
		if !slices.Contains(field.allowed, field.value) {
			return fmt.Errorf("step %s has the %s %q, want one of %q", encode(s), field.name, field.value, field.allowed)
		}
	}

	if s.N < 0 || s.N > 6 || s.Machine < 0 || s.Machine >= maxMachines {
		return fmt.Errorf("step %s: want an N from 0 to 6, and a Machine below %d", encode(s), maxMachines)
	}

	return nil
}

func readScenario(path string) (scenario, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return scenario{}, err
	}

	return parseScenario(text)
}
