package plan

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

// BenchmarkAssign plans large groups of equal members. The target is 50 ms for the first: longer lists of partitions do
// not fit into a record of etcd.
func BenchmarkAssign(b *testing.B) {
	for _, size := range []struct{ partitions, members int }{{100_000, 1_000}, {10_000, 200}} {
		in := uniform(size.partitions, size.members)
		name := fmt.Sprintf("%dx%d", size.partitions, size.members)
		b.Run(name+"/from nothing", func(b *testing.B) { benchmark(b, in) })
		in = withoutFirst(in, Assign(in))
		b.Run(name+"/one left", func(b *testing.B) { benchmark(b, in) })
	}
}

// BenchmarkKinds plans a group of different members.
func BenchmarkKinds(b *testing.B) {
	in := uniform(100_000, 1_000)
	for i := range in.Members {
		in.Members[i].Weight, in.Members[i].Capacity = 1+i%7, 40+i%50
	}
	b.Run("weights and capacities", func(b *testing.B) { benchmark(b, in) })
}

// BenchmarkExclusions plans groups in which some or many handlers fail. While at most a tenth of the handlers fail, the
// target is ten times the time for the same group without failures.
func BenchmarkExclusions(b *testing.B) {
	for _, size := range []struct{ partitions, members int }{{1_500, 4}, {12_000, 40}, {100_000, 1_000}} {
		for _, share := range []int{0, 1_000, 100, 10, 1} { // one in share handlers fails
			in := uniform(size.partitions, size.members)
			in.Owner = Assign(in)
			for p := range in.Owner {
				if share > 0 && p%share == 0 {
					in.Excluded = append(in.Excluded, [2]int32{int32(p), in.Owner[p]})
				}
			}
			name := fmt.Sprintf("%dx%d/%d exclusions", size.partitions, size.members, len(in.Excluded))
			b.Run(name, func(b *testing.B) { benchmark(b, in) })
		}
	}
}

func benchmark(b *testing.B, in Input) {
	b.Helper()
	b.ReportAllocs()
	for b.Loop() {
		require.Len(b, Assign(in), len(in.Partitions))
	}
}

// withoutFirst returns a group after its first member has left.
func withoutFirst(in Input, owner []int32) Input {
	in.Owner = make([]int32, len(owner))
	for p, m := range owner {
		in.Owner[p] = m - 1 // which is None for the first
	}
	in.Members = in.Members[1:]
	return in
}

// BenchmarkLoad plans a large group by load: a new group, one without changes, one that was planned by count, and one
// after a member has left or joined. The target is 100 ms.
func BenchmarkLoad(b *testing.B) {
	in := uniform(100_000, 1_000)
	counted := Assign(in)
	in.Load = make([]int64, len(in.Partitions))
	for p := range in.Load {
		in.Load[p] = int64(5 + 1_000_000/(1+p*7919%len(in.Load)))
	}
	b.Run("from nothing", func(b *testing.B) { benchmark(b, in) })
	in.Owner = counted
	b.Run("from counts", func(b *testing.B) { benchmark(b, in) })
	in.Owner = Assign(in)
	b.Run("at rest", func(b *testing.B) { benchmark(b, in) })
	b.Run("one left", func(b *testing.B) { benchmark(b, withoutFirst(in, in.Owner)) })
	in.Members = append(in.Members, Candidate{ID: "z"})
	b.Run("one more", func(b *testing.B) { benchmark(b, in) })
}
