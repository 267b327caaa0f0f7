//go:build integration

package integration_test

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/member"
	"github.com/tenure-go/tenure/integration/testkit"
)

// chaosFor is the default duration of the faults. TENURE_CHAOS changes it.
const chaosFor = 90 * time.Second

// All guarantees hold under random faults of members, callers of the store, etcd and the network.
//
// The test runs in rounds. A round injects faults that may overlap, and then heals them all, after which every
// partition must soon have an owner again. At the end, the group and etcd must be idle, and package checker compares
// what the processes have reported with etcd's history.
//
// TENURE_CHAOS_SEED repeats the random choices of an earlier run, but not the timing of its processes.
func TestChaos(t *testing.T) {
	t.Parallel()

	duration := chaosDuration(t)
	seed := chaosSeed(t)
	t.Logf("TENURE_CHAOS_SEED=%d", seed)

	newTestbed(t, seed).runChaos(duration)
}

// chaosDuration returns TENURE_CHAOS, or chaosFor if it is not set.
func chaosDuration(t *testing.T) time.Duration {
	t.Helper()

	text := os.Getenv("TENURE_CHAOS")
	if text == "" {
		return chaosFor
	}

	duration, err := time.ParseDuration(text)
	require.NoError(t, err)

	return duration
}

// chaosSeed returns TENURE_CHAOS_SEED, or a random seed if it is not set.
func chaosSeed(t *testing.T) uint64 {
	t.Helper()

	seed := rand.Uint64()
	if text := os.Getenv("TENURE_CHAOS_SEED"); text != "" {
		_, err := fmt.Sscan(text, &seed)
		require.NoError(t, err)
	}

	return seed
}

// runChaos injects faults for a while, and checks the records.
func (w *testbed) runChaos(duration time.Duration) {
	w.t.Helper()

	// Three members and three callers start. There are no faults to heal yet, but all partitions must soon have owners.
	for range 3 {
		w.startMember()
		w.startCaller()
	}
	w.healAll()

	// The first member is never stopped, so a leak would show in its memory or goroutines.
	initialResources := w.resources(w.firstMember)

	// The group must recover from each round of faults.
	for began := member.Now(); member.Now()-began < duration; {
		w.injectFaults()
		w.healAll()
	}

	w.finish(initialResources)
}

// meanFaults is the average number of faults before all are healed.
const meanFaults = 12

// injectFaults injects the faults of one round.
func (w *testbed) injectFaults() {
	for range 1 + w.random.IntN(2*meanFaults) {
		// This ends, because an operator can always act.
		for injected := false; !injected; {
			injected = w.injectRandom()
		}

		// Most pauses are short, and some are longer than the TTL.
		testkit.Sleep(w.t, time.Duration(w.random.ExpFloat64()*float64(ttl)/2))
	}
}

// injectRandom injects or heals one random fault, or starts a process. It returns false if the chosen fault does not
// apply in the current state.
func (w *testbed) injectRandom() bool {
	members := w.runningMembers()
	callers := w.running(w.calls)

	switch percent := w.random.IntN(100); {
	case percent < 8 && len(members) < 6:
		w.startMember()
	case percent < 12 && len(callers) < 4:
		w.startCaller()
	case percent < 30 && len(w.active) > 0:
		w.heal(w.pick(w.activeKeys()))
	case percent < 42:
		return w.inject("etcd's members", "etcd", "", etcdNodeFaults())
	case percent < 54:
		return w.inject("etcd", "etcd", "", etcdFaults())
	case percent < 58:
		return w.inject("the handlers", "the handlers", "", handlerFaults())
	case percent < 64:
		return w.inject("", "an operator", w.pick(members), operatorActions())
	default:
		victim := w.pickVictim(slices.Concat(members, callers))
		return w.inject(victim, victim, victim, clientFaults())
	}

	return true
}

// pickVictim returns one of the processes. It favors the planner, whose faults affect the whole group.
func (w *testbed) pickVictim(processes []string) string {
	victim := w.pick(processes)

	// Draw before asking etcd. Otherwise a slow response would shift all later choices of the seed.
	favorsPlanner := w.random.IntN(4) == 0
	if planner := w.planner(); favorsPlanner && planner != "" {
		return planner
	}

	return victim
}

// planner returns the running member that is the planner. It returns "" if there is none, or if etcd does not respond
// in time.
func (w *testbed) planner() string {
	var planner struct {
		OwnerID string `json:"owner_id"`
	}
	_ = w.try(func(ctx context.Context) error {
		got, err := w.client.Get(ctx, w.prefix+"planner/current")
		if err != nil || len(got.Kvs) == 0 {
			return err
		}
		return json.Unmarshal(got.Kvs[0].Value, &planner)
	})

	if slices.Contains(w.runningMembers(), planner.OwnerID) {
		return planner.OwnerID
	}

	return ""
}

// inject injects one of the faults at random, unless there is an active fault with this key. subject describes what the
// fault affects, and victim is the name of a process.
func (w *testbed) inject(key, subject, victim string, faults []fault) bool {
	chosen := faults[w.random.IntN(len(faults))]
	hitsProcess := subject == victim
	if w.active[key] != nil || w.unsupported(chosen.name) || (hitsProcess && w.mustSpare(victim, chosen)) {
		return false
	}

	// The report counts the faults of all processes together.
	if hitsProcess {
		w.report.counts["a process "+chosen.name]++
	} else {
		w.report.counts[subject+" "+chosen.name]++
	}

	heal, detail := chosen.inject(w, victim)
	w.report.logf("%s %s: %s", subject, chosen.name, detail)
	if heal != nil {
		w.active[key] = &activeFault{fault: chosen, subject: subject, heal: heal}
	}

	return true
}

// mustSpare reports whether a process must not get a fault now.
func (w *testbed) mustSpare(victim string, chosen fault) bool {
	stopsProcess := slices.Contains([]string{"is killed", startsAgain, "leaves"}, chosen.name)

	// At least two members stay healthy, and the first member runs to the end.
	if w.members[victim] != nil {
		return len(w.healthyMembers()) <= 2 || (stopsProcess && victim == w.firstMember)
	}

	// Callers have no member record. At least two of them keep running.
	needsMemberRecord := slices.Contains([]string{leaseRevoked, leaseMissing, startsAgain}, chosen.name)
	return needsMemberRecord || (stopsProcess && len(w.running(w.calls)) <= 2)
}

func (w *testbed) pick(names []string) string { return names[w.random.IntN(len(names))] }
