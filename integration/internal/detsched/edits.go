// Package detsched makes goroutine scheduling in a synctest bubble deterministic: given the same seed, a program built
// with its edits does everything in the same order. The program must run with GOMAXPROCS=1 and without garbage
// collection. Go guarantees no such order, so the edits patch the runtime of Go 1.27. They do not work with other
// versions, so the Makefile pins the toolchain of the targets that use them.
package detsched

import (
	"fmt"
	"runtime"
	"slices"

	"github.com/tenure-go/tenure/integration/internal/build"
)

// SeedEnv is the environment variable that seeds a bubble's randomness. Its value may be any string.
const SeedEnv = "TENURE_ORDER_SEED"

// Environment returns the required environment variables. The rest of the environment must also be the same for each
// run.
func Environment(seed string) []string {
	return []string{"GOMAXPROCS=1", "GOGC=off", SeedEnv + "=" + seed}
}

// BuildTest is [build.Test] with the deterministic scheduler. It fails if this version of Go cannot be patched.
func BuildTest(dir, pkg string, edits ...build.Edit) (string, error) {
	if _, err := build.Apply(runtimeEdits()...); err != nil {
		return "", fmt.Errorf("the deterministic scheduler needs Go 1.27, and cannot patch %s: use the make targets, or "+
			"set GOTOOLCHAIN to the Makefile's SIMULATION_TOOLCHAIN: %w", runtime.Version(), err)
	}

	return build.Test(dir, pkg, slices.Concat(edits, runtimeEdits())...)
}

func edit(of, file, before, after string) build.Edit {
	return build.Edit{Module: build.Std, Package: of, File: file, Old: before, New: after}
}

func runtimeEdits() []build.Edit {
	return []build.Edit{
		{Package: "integration/internal/detsched", File: "built.go", Old: "Enabled = false", New: "Enabled = true"},

		// Disable preemption after 10 ms, and the retaking of a P from a slow system call. Both depend on real time.
		// With more than one P nothing is repeatable anyway, and the program must be able to wait for other processes.
		edit("runtime", "proc.go", "func retake(now int64) uint32 {\n", "func retake(now int64) uint32 {\n"+
			"\tif gomaxprocs == 1 {\n\t\treturn 0\n\t}\n"),

		// Disable the starvation mode of mutexes, which begins after a wait of 1 ms.
		edit("internal/sync", "mutex.go", "starvationThresholdNs = 1e6", "starvationThresholdNs = 1e18"),

		// Never prefer the global run queue. The scheduler does so every 61 ticks, and the count includes the runtime's
		// own goroutines, whose number differs between runs.
		edit("runtime", "proc.go", "if pp.schedtick%61 == 0 && !sched.runq.empty() {", "if false {"),

		// Give each bubble its own random source. It decides which case a select takes, which of several simultaneous
		// timers fires first, where a map iteration starts, and what math/rand returns.
		edit("runtime", "synctest.go", "	active  int // other sources of activity\n",
			"	active  int // other sources of activity\n\n	chance uint64\n"),
		edit("runtime", "synctest.go", "	bubble := &synctestBubble{\n", `	chance := uint64(14695981039346656037)
	for _, c := range []byte(gogetenv("`+SeedEnv+`")) {
		chance = (chance ^ uint64(c)) * 1099511628211
	}
	bubble := &synctestBubble{
		chance: chance,
`),
		edit("runtime", "select.go", "j := cheaprandn(uint32(norder + 1))", "j := bubbleRand32() % uint32(norder+1)"),
		edit("runtime", "time.go", "t.rand = cheaprand()", "t.rand = bubbleRand32()"),
		edit("runtime", "rand.go", "func rand() uint64 {\n", `func rand() uint64 {
	if gp := getg(); gp.m.curg != nil && gp.m.curg.bubble != nil {
		return bubbleRand(gp.m.curg.bubble)
	}
`),
		edit("runtime", "rand.go", "// mrandinit initializes the random state of an m.\n", `//go:nosplit
func bubbleRand(b *synctestBubble) uint64 { // splitmix64
	b.chance += 0x9e3779b97f4a7c15
	x := b.chance
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

//go:nosplit
func bubbleRand32() uint32 {
	if gp := getg(); gp.m.curg != nil && gp.m.curg.bubble != nil {
		return uint32(bubbleRand(gp.m.curg.bubble) >> 32)
	}
	return cheaprand()
}

// mrandinit initializes the random state of an m.
`),

		// Make the randomness before the first bubble constant, for example the keys of hash functions.
		edit("runtime", "rand.go", "	globalRand.state.Init(*seed)\n", `	for i := range seed {
		seed[i] = byte(i)
	}
	globalRand.state.Init(*seed)
`),

		// The order of a large map of pointers depends on their addresses, and so on all earlier allocations. Some of
		// those depend on real time, for example on which thread runs the program. So give all pointers to the heap the
		// same hash, which orders them by insertion. A map can then hold only a few hundred of them.
		edit("internal/runtime/maps", "runtime_alg.go",
			"	// Install AES hash algorithms if the instructions needed are present.\n",
			"	return // Use the hash functions that are written in Go.\n"),
		edit("internal/runtime/maps", "runtime_hash64.go", "func memHash64Fallback(k uint64, seed uintptr) uintptr {\n",
			`//go:linkname inHeap
func inHeap(p uintptr) bool

func memHash64Fallback(k uint64, seed uintptr) uintptr {
	if inHeap(uintptr(k)) {
		return seed
	}
`),
		edit("runtime", "rand.go", "//go:linkname maps_rand internal/runtime/maps.rand\n",
			`//go:linkname maps_inHeap internal/runtime/maps.inHeap
func maps_inHeap(p uintptr) bool {
	return spanOfHeap(p) != nil
}

//go:linkname maps_rand internal/runtime/maps.rand
`),

		// The rest is for speed. A program that runs for 50 ms and frees nothing would spend much of that time on allocating
		// small pages and copying growing stacks.
		edit("runtime", "mem_linux.go", "	setVMAName(p, n, vmaName)\n\n	// Disable huge pages",
			"	setVMAName(p, n, vmaName)\n	sysHugePageOS(v, n)\n\n	// Disable huge pages"),
		edit("runtime", "stack.go", "startingStackSize uint32 = fixedStack", "startingStackSize uint32 = 8 << 10"),
	}
}
