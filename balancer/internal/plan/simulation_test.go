package plan

import (
	"cmp"
	"flag"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

var worlds = flag.Uint64("worlds", 2, "number of simulated fleets of each kind")

// Streams are simulated minute by minute. Keys are hashed to partitions, and the k-th key has 1/k of the events of the
// first.
type stream struct {
	name                string
	partitions, minutes int

	members func(minute int) []Candidate
	events  func(minute int, keys []float64) []float64 // events that arrive, by partition; keys are the events of the keys

	settling []int // minutes after which the load changes
	moves    int   // maximum number of moves after the first change, or in total once the fleet has settled
}

// settles is how long after a change the balance is checked again.
const settles = 30

const (
	hour, day = 60, 24 * 60

	// perPartition is the mean number of events per partition and minute.
	perPartition = 3000
)

func always(members int) func(int) []Candidate {
	all := uniform(0, members).Members
	return func(int) []Candidate { return all }
}

func steady(_ int, keys []float64) []float64 { return keys }

func times(events []float64, by float64) []float64 {
	all := slices.Clone(events)
	for p := range all {
		all[p] *= by
	}
	return all
}

var streams = []stream{
	{"skewed keys, 32 partitions for 8 members", 32, 6 * hour, always(8), steady, nil, 0},
	{"skewed keys, 100 partitions for 10 members", 100, 6 * hour, always(10), steady, nil, 0},
	{"a daily rhythm", 32, day + 6*hour, always(8), func(minute int, keys []float64) []float64 {
		return times(keys, 0.55+0.45*math.Sin(2*math.Pi*float64(minute)/day))
	}, nil, 0},
	{"a key with 5 % of all events comes and goes", 32, 6 * hour, always(8), func(m int, keys []float64) []float64 {
		if m < 2*hour || m >= 4*hour {
			return keys
		}
		events := slices.Clone(keys)
		events[0] += 0.05 * perPartition * 32
		return events
	}, []int{2 * hour, 4 * hour}, 3},
	{"bursts of three minutes", 32, 12 * hour, always(8), func(m int, keys []float64) []float64 {
		if m%hour >= 3 {
			return keys
		}
		events := slices.Clone(keys)
		events[m/hour] += 20 * perPartition
		return events
	}, []int{
		hour, 2 * hour, 3 * hour, 4 * hour, 5 * hour, 6 * hour, 7 * hour, 8 * hour, 9 * hour, 10 * hour, 11 * hour,
	}, 0},
	{"pods of two sizes", 32, 6 * hour, func(int) []Candidate {
		all := uniform(0, 8).Members
		for i := range all[:3] {
			all[i].Weight = 2
		}
		return all
	}, steady, nil, 0},
	{"members come and go", 100, 12 * hour, func(minute int) []Candidate {
		return uniform(0, 10-minute/(2*hour)%3).Members
	}, steady, []int{2 * hour, 4 * hour, 6 * hour, 8 * hour, 10 * hour}, 20},
}

// keys returns the events of the keys by partition.
func keys(r *rand.Rand, partitions int) []float64 {
	const many = 10_000
	events, sum := make([]float64, partitions), 0.0
	for k := range many {
		events[r.IntN(partitions)] += 1 / float64(k+1)
		sum += 1 / float64(k+1)
	}
	return times(events, perPartition*float64(partitions)/sum)
}

// rule assigns partitions. It is called once a minute with the events that arrived and were handled in that minute.
type rule func(in Input, arrived, handled []float64, now time.Time) []int32

func sharedByCount() rule {
	return func(in Input, _, _ []float64, _ time.Time) []int32 { return Assign(in) }
}

// sharedByLoad works like the planner: it uses the number of events that arrived in each partition in the last five
// minutes.
func sharedByLoad() rule {
	s := Steady{Sustain: 10 * time.Minute}
	var load []int64
	var last [][]float64
	before := 0
	return func(in Input, arrived, _ []float64, now time.Time) []int32 {
		if last = append(last, arrived); len(last) > 5 {
			last = last[1:]
		}
		arrivals := make([]int64, len(arrived))
		for p := range arrivals {
			sum := 0.0
			for _, minute := range last {
				sum += minute[p]
			}
			arrivals[p] = int64(sum / float64(len(last)))
		}
		in.Load = load
		latest := Loads(arrivals, len(in.Members))
		switch lasting := s.Consider(in, latest, now); {
		case before != 0 && before != len(in.Members):
			load = latest
		case lasting != nil:
			load = lasting
		}
		in.Load, before = load, len(in.Members)
		return Assign(in)
	}
}

// sharedAsKinesis works like the Kinesis client since version 3, according to its documentation: members with more than
// 1.1 times the mean load give up partitions worth 60 % of the excess to the members with the least load. It uses the
// number of events handled.
func sharedAsKinesis() rule {
	var smooth []float64
	return func(in Input, _, handled []float64, _ time.Time) []int32 {
		if smooth == nil {
			smooth = slices.Clone(handled)
			return Assign(in)
		}
		k := kinesis{Input: in, smooth: smooth, to: slices.Clone(in.Owner), load: make([]float64, len(in.Members))}
		order, sum, weights := make([]int32, len(k.to)), 0.0, 0.0
		for p, m := range k.to {
			order[p] = int32(p)
			smooth[p] = (smooth[p] + handled[p]) / 2
			sum += smooth[p]
			if m != None {
				k.load[m] += smooth[p]
			}
		}
		slices.SortFunc(order, func(p, q int32) int { return cmp.Compare(smooth[q], smooth[p]) })
		for _, p := range order {
			if k.to[p] == None {
				k.give(p)
			}
		}
		for m := range in.Members {
			weights += k.weight(m)
		}
		for m := range in.Members {
			if fair := sum / weights * k.weight(m); k.load[m] > 1.1*fair {
				k.relieve(int32(m), order, 0.6*(k.load[m]-fair))
			}
		}
		return k.to
	}
}

type kinesis struct {
	Input

	smooth, load []float64 // by partition, and by member
	to           []int32
}

func (k *kinesis) weight(m int) float64 { return float64(max(1, k.Members[m].Weight)) }

// give assigns a partition to the member with the least load.
func (k *kinesis) give(p int32) {
	least := 0
	for m := range k.Members {
		if k.load[m]/k.weight(m) < k.load[least]/k.weight(least) {
			least = m
		}
	}
	k.to[p] = int32(least)
	k.load[least] += k.smooth[p]
}

func (k *kinesis) relieve(m int32, order []int32, excess float64) {
	for _, p := range order {
		if k.to[p] == m && k.smooth[p] <= excess {
			excess -= k.smooth[p]
			k.load[m] -= k.smooth[p]
			k.give(p)
		}
	}
}

// figures are the results of a rule.
type figures struct {
	mean, worst float64     // the busiest member's load by that of the best assignment, once settled
	moves       map[int]int // by minute
	load        [][]float64 // by minute and member
}

// most is the number of events per minute that a member can handle, relative to the mean load of a member.
const most = 1.5

func (s *stream) run(seed uint64, share rule) figures {
	r := rand.New(rand.NewPCG(seed, 0))
	of := keys(r, s.partitions)
	in, owners := uniform(s.partitions, 0), make([]string, s.partitions)
	arrived, handled := make([]float64, s.partitions), make([]float64, s.partitions)
	backlog := make([]float64, s.partitions)
	f, judged := figures{moves: make(map[int]int)}, 0.0
	for minute := range s.minutes {
		in.Members, in.Owner = s.members(minute), make([]int32, s.partitions)
		for p, id := range owners {
			owner := slices.IndexFunc(in.Members, func(m Candidate) bool { return m.ID == id })
			in.Owner[p] = int32(owner) //nolint:gosec // An index of the few members fits.
		}
		to := share(in, arrived, handled, time.Unix(int64(minute)*60, 0))
		expected := s.events(minute, of)
		arrived, handled = make([]float64, s.partitions), make([]float64, s.partitions)
		load, waiting := make([]float64, len(in.Members)), make([]float64, len(in.Members))
		for p, m := range to {
			if in.Owner[p] != None && in.Owner[p] != m {
				f.moves[minute]++
			}
			owners[p] = in.Members[m].ID
			arrived[p] = max(0, expected[p]+r.NormFloat64()*math.Sqrt(expected[p]))
			backlog[p] += arrived[p]
			load[m] += expected[p] / float64(max(1, in.Members[m].Weight))
			waiting[m] += backlog[p]
		}
		for p, m := range to {
			can := most * perPartition * float64(s.partitions) / float64(len(in.Members)) * float64(max(1, in.Members[m].Weight))
			handled[p] = backlog[p] * min(1, can/max(1, waiting[m]))
			backlog[p] -= handled[p]
		}
		f.load = append(f.load, load)
		settling := func(since int) bool { return minute >= since && minute < since+settles }
		if minute < settles || slices.ContainsFunc(s.settling, settling) {
			continue
		}
		judged++
		by := slices.Max(load) / leastLoad(expected, in.Members)
		f.mean += by
		f.worst = max(f.worst, by)
	}
	f.mean /= judged
	return f
}

// leastLoad returns a lower bound for the load of the busiest member, for any assignment.
func leastLoad(events []float64, members []Candidate) float64 {
	sum, weight, heaviest := 0.0, 0.0, 1
	for _, n := range events {
		sum += n
	}
	for _, m := range members {
		weight += float64(max(1, m.Weight))
		heaviest = max(heaviest, m.Weight)
	}
	return max(sum/weight, slices.Max(events)/float64(heaviest))
}

// TestAssign_SimulatedStreams simulates fleets that balance by count, by load, and like the Kinesis client. With -v, it
// logs a table. Add -worlds 100 to compare changes of the planner.
func TestAssign_SimulatedStreams(t *testing.T) {
	t.Parallel()

	t.Log("| | shared by | busiest member by the best division: mean | worst | moves an hour |")
	for _, kind := range streams {
		for _, by := range []struct {
			name string
			rule func() rule
		}{{"count", sharedByCount}, {"Kinesis' rule", sharedAsKinesis}, {"load", sharedByLoad}} {
			mean, worst, moves, restless := 0.0, 0.0, 0, uint64(0)
			for seed := range *worlds {
				f := kind.run(seed, by.rule())
				mean += f.mean / float64(*worlds)
				worst = max(worst, f.worst)
				later := 0 // moves until the fleet has settled again
				for minute, n := range f.moves {
					moves += n
					if minute >= settles && (len(kind.settling) == 0 || minute < kind.settling[0]+settles) {
						later += n
					}
				}
				if later > kind.moves {
					restless++
				}
			}
			hours := float64(*worlds) * float64(kind.minutes) / hour
			t.Logf("| %s | %s | %.2f | %.2f | %.1f |", kind.name, by.name, mean, worst, float64(moves)/hours)
			if by.name == "load" {
				t.Logf("more than %d moves in %d of %d", kind.moves, restless, *worlds)
				require.LessOrEqual(t, worst, 1.15, kind.name)
				require.LessOrEqual(t, restless, *worlds/10, "%s: more than %d moves in so many", kind.name, kind.moves)
			}
		}
	}
}
