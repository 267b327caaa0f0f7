package compare_test

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
)

// Measures of a fleet of Processors. It also has coldStart, afterJoin, afterKill and writesAtRest.
const (
	afterSIGTERM = "SIGTERM"

	repeatsOfJoin    = "repeats, join"
	repeatsOfSIGTERM = "repeats, SIGTERM"
	repeatsOfDeploy  = "repeats, deploy"
	repeatsOfBacklog = "repeats, join under a backlog"
)

// processorBench compares Tenure's Processor on etcd with the SDK's on Azurite.
type processorBench struct {
	mode    mode
	round   time.Duration // of the SDK's Processor
	azurite *blobStorage
}

// benchProcessor has three parts, which run one after the other because two of them need the CPUs to themselves.
func benchProcessor(t *testing.T, m mode) figures {
	b := &processorBench{mode: m, round: pick(m, sdkRound, time.Second), azurite: startAzurite(t)}

	all := make(figures)
	part := func(name string, measure func(*testing.T) figures) bool {
		return t.Run(name, func(t *testing.T) { maps.Copy(all, measure(t)) })
	}

	if part("backlog", b.compareBacklogs) && part("sharing", b.compareSharing) && part("life", b.compareLives) {
		return all
	}
	return nil
}

// of returns the name of a measure or figure at this distance.
func (d distance) of(name string) string { return string(d) + ", " + name }

// newSite starts a hub, which runs until t ends.
func (b *processorBench) newSite(t *testing.T, d distance, partitions, events int) *processorSite {
	t.Helper()
	hub := hubsim.Start(t, hubsim.Options{Partitions: partitions, Events: events, BodySize: bodyOfRead})

	connectionString := hub.HubConnectionString()
	if d == farAway {
		connectionString = fromAfar(t, hub)
	}

	return &processorSite{
		hub: hub, partitions: partitions, connectionString: connectionString, azurite: b.azurite, round: b.round, t: t,
	}
}

// compareBacklogs lets one process read a backlog. A strategy only decides when a partition is claimed, so the SDK is
// greedy. With checkpoints, much of the time is the store's, so the readers are also compared without.
func (b *processorBench) compareBacklogs(t *testing.T) figures {
	backlogs := []struct {
		distance                         distance
		partitions, eventsOfEach, rounds int
	}{
		{nearby, readPartitions, pick(b.mode, 100_000, 15_000), b.mode.rounds()},

		// A client attaches its links one at a time. From afar, the first partition would be done before the last began.
		{farAway, 1, pick(b.mode, 8_000, 3_000), b.mode.longRounds()},
	}

	all := make(figures)
	for _, backlog := range backlogs {
		d := backlog.distance
		site := b.newSite(t, d, backlog.partitions, backlog.partitions*backlog.eventsOfEach)
		reader := func(program processorProgram) candidate {
			return func(t *testing.T) measures {
				return measureIn(t, d.of(string(program.Contender)), func(t *testing.T) measures {
					return readBacklog(site.newFleet(t, program), int64(backlog.eventsOfEach))
				})
			}
		}

		// The round that is discarded lets the hub encode the events, and Node compile Azurite's code.
		s := interleaveWarm(t, backlog.rounds,
			reader(processorProgram{Contender: onTenure}),
			reader(processorProgram{Contender: sdkGreedy}),
			reader(processorProgram{Contender: onTenure, SkipCheckpoints: true}),
			reader(processorProgram{Contender: sdkGreedy, SkipCheckpoints: true}),
		)

		for name, pair := range map[string][]series{"backlog, ": s[:2], "no checkpoints, ": s[2:]} {
			all[d.of(name+rate)] = moreIsBetter(pair[0][rate], pair[1][rate]).against(sdkGreedy)
			all[d.of(name+cpuTime)] = lessIsBetter(pair[0][cpuTime], pair[1][cpuTime]).against(sdkGreedy)
		}
	}
	return all
}

// readBacklog measures a process while it reads all partitions, which omits its start.
func readBacklog(f *processorFleet, eventsOfEach int64) measures {
	f.add(1)
	sample := func() (events float64, at time.Time, used time.Duration) {
		for _, next := range f.handled.next() {
			events += float64(next)
		}
		return events, time.Now(), cpuTimeOf(f.t, f.processes[0].PID())
	}

	f.await("all partitions are read", func() bool { return slices.Min(f.handled.next()) > 0 })
	eventsBefore, began, usedBefore := sample()

	f.await("a partition is done", func() bool { return slices.Max(f.handled.next()) == eventsOfEach })
	eventsAfter, ended, usedAfter := sample()

	f.awaitCaughtUp()
	f.takeOldest().Terminate(f.t)

	events := eventsAfter - eventsBefore
	assert.Positive(f.t, events, "the backlog is too short to measure")
	return measures{rate: events / ended.Sub(began).Seconds(), cpuTime: 1e6 * (usedAfter - usedBefore).Seconds() / events}
}

const sharingProcesses = 8

// compareSharing times a cold start and a join.
func (b *processorBench) compareSharing(t *testing.T) figures {
	partitions := pick(b.mode, 128, 32)
	share := func(c contender, d distance) candidate {
		return func(t *testing.T) measures {
			f := b.newSite(t, d, partitions, partitions).newFleet(t, processorProgram{Contender: c})
			return measures{d.of(coldStart): timeJoin(f, sharingProcesses), d.of(afterJoin): timeJoin(f, 1)}
		}
	}

	// Tenure's times are mostly CPU time, so each of its fleets runs alone. The SDK's fleets wait for their rounds.
	s := interleave(t, b.mode.longRounds(),
		func(t *testing.T) measures {
			m := make(measures)
			for _, d := range distances {
				maps.Copy(m, measureIn(t, d.of(string(onTenure)), share(onTenure, d)))
			}
			return m
		},
		func(t *testing.T) measures {
			m := make(measures)
			var mu sync.Mutex
			b.together(t, []contender{sdkGreedy}, func(t *testing.T, c contender, d distance) {
				measured := share(c, d)(t)
				t.Log(measured)

				mu.Lock()
				defer mu.Unlock()
				maps.Copy(m, measured)
			})
			return m
		},
	)

	// The balanced strategy claims one partition in a round, and the first round is immediate. A measurement would take
	// over five minutes, so it competes with the time that it would need if each round were as short as possible.
	balancedAtBest := func(processes int) []float64 {
		return []float64{float64(partitions/processes-1) * 0.8 * b.round.Seconds()}
	}

	all := make(figures)
	for _, d := range distances {
		for step, processes := range map[string]int{coldStart: sharingProcesses, afterJoin: sharingProcesses + 1} {
			name := d.of(step)
			f := againstBetter(lessIsBetter, s[0][name], balancedAtBest(processes), s[1][name])
			if f.BaselineName == string(sdkBalanced) {
				f.BaselineName += ", at best"
			}
			all[name] = f
		}
	}
	return all
}

// timeJoin starts processes, and returns the seconds until the shares are even. Then each partition must be readable.
func timeJoin(f *processorFleet, processes int) float64 {
	took := seconds(func() {
		f.add(processes)
		f.awaitEven()
	})

	f.site.hub.Append("", f.site.partitions)
	f.awaitCaughtUp()

	return took
}

// A life has few partitions, because Azurite needs a whole CPU for some hundred checkpoints a second. Three and four
// processes both share them equally.
const (
	lifePartitions = 12
	lifeProcesses  = 4
	lifeInterval   = 200 * time.Millisecond // between the events of a partition
	lifeWork       = 20 * time.Millisecond  // so that a move often meets a batch in progress
)

// compareLives runs a fleet of each contender at each distance, all at the same time, so they share the noise.
func (b *processorBench) compareLives(t *testing.T) figures {
	contenders := []contender{onTenure, sdkBalanced, sdkGreedy}
	lives := make(map[distance]map[contender]series)
	for _, d := range distances {
		lives[d] = make(map[contender]series)
		for _, c := range contenders {
			lives[d][c] = make(series)
		}
	}

	b.together(t, contenders, func(t *testing.T, c contender, d distance) {
		f := b.newSite(t, d, lifePartitions, lifePartitions).newFleet(t, processorProgram{Contender: c, Work: lifeWork})
		b.live(f, lives[d][c])
		t.Log(lives[d][c])
	})

	// A median of counts would hide a repeat in one round.
	totals := func(ours, baseline []float64) figure { return counts(total(ours), total(baseline)) }

	all := make(figures)
	for d, life := range lives {
		for name, ours := range life[onTenure] {
			compare := totals
			if name == afterSIGTERM || name == afterKill {
				compare = lessIsBetter
			}
			all[d.of(name)] = againstBetter(compare, ours, life[sdkBalanced][name], life[sdkGreedy][name])
		}
	}
	return all
}

// live takes a fleet through a rest, deploys and crashes, and a join under a backlog.
func (b *processorBench) live(f *processorFleet, results series) {
	f.add(lifeProcesses)
	f.settle()

	// A member reports its lag about 3 s after its partitions have changed. That write still belongs to the start.
	<-time.After(5 * time.Second)
	results.add(measures{writesAtRest: f.countWrites()})

	b.disruptSteadyFleet(f, results)
	results.add(measures{repeatsOfBacklog: float64(b.joinUnderBacklog(f).repeats)})
}

// disruptSteadyFleet leaves the fleet one process short.
func (b *processorBench) disruptSteadyFleet(f *processorFleet, results series) {
	defer f.feed(lifeInterval)()
	f.settle()

	terminate := func() { f.takeOldest().Terminate(f.t) }
	join := func() { f.add(1) }

	// As in a Deployment of Kubernetes, a process is stopped once its replacement has been running for a moment.
	deploy := func() {
		for range lifeProcesses {
			join()
			<-time.After(b.round / 5)
			terminate()
		}
	}

	for range b.mode.longRounds() {
		left := f.disrupt(terminate)
		results.add(measures{afterSIGTERM: left.longestPause.Seconds(), repeatsOfSIGTERM: float64(left.repeats)})
		results.add(measures{repeatsOfJoin: float64(f.disrupt(join).repeats)})
		results.add(measures{repeatsOfDeploy: float64(f.disrupt(deploy).repeats)})
	}

	// The SDK's fleets have time for one crash, because its ownerships take a minute to expire.
	crashes := 1
	if f.program.Contender == onTenure {
		crashes = b.mode.longRounds()
	}

	for crash := range crashes {
		if crash > 0 {
			f.disrupt(join)
		}
		results.add(measures{afterKill: f.disrupt(f.takeOldest().Kill).longestPause.Seconds()})
	}
}

// joinUnderBacklog lets a process join while all batches and prefetch buffers are full.
func (b *processorBench) joinUnderBacklog(f *processorFleet) disruption {
	awaitBatches := func(n int64) {
		ends := f.handled.next()
		for i := range ends {
			ends[i] += n * processorBatch
		}
		f.awaitHandled(ends)
	}

	// The backlog lasts for 100 s, which is longer than any fleet needs to share the partitions.
	f.awaitCaughtUp()
	f.site.hub.Append("", lifePartitions*int(100*time.Second/lifeWork))
	awaitBatches(1)

	f.handled.takeDisruption()
	f.add(1)
	f.awaitEven()

	// The SDK's former owner may go on with the three batches that it has prefetched, and the new owner repeats them.
	awaitBatches(5)

	return f.handled.takeDisruption()
}

// together runs a subtest for each contender at each distance, concurrently. They start one after the other, because
// only a start takes much CPU time. It ends the test if a subtest has failed.
func (b *processorBench) together(t *testing.T, contenders []contender, run func(*testing.T, contender, distance)) {
	t.Helper()

	var running sync.WaitGroup
	for _, c := range contenders {
		for _, d := range distances {
			running.Go(func() { t.Run(d.of(string(c)), func(t *testing.T) { run(t, c, d) }) })
			<-time.After(b.round / 5)
		}
	}
	running.Wait()

	if t.Failed() {
		t.FailNow()
	}
}

// measureIn measures in a subtest, whose end stops the processes. It ends the test if the subtest has failed.
func measureIn(t *testing.T, name string, measure candidate) (m measures) {
	t.Helper()
	hasPassed := t.Run(name, func(t *testing.T) {
		m = measure(t)
		t.Log(m)
	})
	if !hasPassed {
		t.FailNow()
	}
	return m
}

// againstBetter compares Tenure with the strategy that has the lower result.
func againstBetter(compare func(ours, baseline []float64) figure, ours, balanced, greedy []float64) figure {
	withBalanced := compare(ours, balanced)
	withGreedy := compare(ours, greedy)

	switch {
	case *withBalanced.Baseline < *withGreedy.Baseline:
		return withBalanced.against(sdkBalanced)
	case *withGreedy.Baseline < *withBalanced.Baseline:
		return withGreedy.against(sdkGreedy)
	}
	return withGreedy.against("either")
}

func (f figure) against(c contender) figure {
	f.BaselineName = string(c)
	return f
}

func TestAgainstBetter_NamesLowerStrategy(t *testing.T) {
	describe := func(balanced, greedy float64) string {
		f := againstBetter(lessIsBetter, []float64{2}, []float64{balanced}, []float64{greedy})
		return fmt.Sprint(f.BaselineName, " ", f.Ratio)
	}

	assert.Equal(t, "balanced 4", describe(8, 20))
	assert.Equal(t, "greedy 3", describe(8, 6))
	assert.Equal(t, "either 4", describe(8, 8))
}
