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
)

// chaosFor is the default duration of the faults. TENURE_CHAOS changes it.
const chaosFor = 90 * time.Second

// TestChaos injects random faults into members, callers, etcd and the network. All guarantees hold, and after the last
// fault of each round all partitions soon have an owner again. At the end, the group and etcd are idle. The seed
// determines the faults and their order.
func TestChaos(t *testing.T) {
	t.Parallel()
	lasts := chaosFor
	if set := os.Getenv("TENURE_CHAOS"); set != "" {
		var err error
		lasts, err = time.ParseDuration(set)
		require.NoError(t, err)
	}
	seed := rand.Uint64()
	if set := os.Getenv("TENURE_CHAOS_SEED"); set != "" {
		_, err := fmt.Sscan(set, &seed)
		require.NoError(t, err)
	}
	t.Logf("TENURE_CHAOS_SEED=%d", seed)
	newTestbed(t, seed).runChaos(lasts)
}

// runChaos injects faults for a while, and checks the records.
func (w *testbed) runChaos(lasts time.Duration) {
	w.t.Helper()
	for range 3 {
		w.startMember()
		w.startCaller()
	}
	w.healAll()
	first := w.resources(w.firstMember)
	for began := member.Now(); member.Now()-began < lasts; {
		w.injectFaults()
		w.healAll()
	}
	w.finish(first)
}

// meanFaults is the average number of faults before all are healed.
const meanFaults = 12

// injectFaults injects a random number of faults.
func (w *testbed) injectFaults() {
	for range 1 + w.random.IntN(2*meanFaults) {
		for injected := false; !injected; {
			injected = w.injectRandom()
		}
		sleep(w.t, time.Duration(w.random.ExpFloat64()*float64(ttl)/2)) // mostly short, sometimes longer than the TTL
	}
}

// injectRandom injects or heals one random fault. It returns false if the chosen fault does not apply in the current
// state. At least two members stay healthy.
func (w *testbed) injectRandom() bool {
	present, callers := w.runningMembers(), w.running(w.calls)
	switch n := w.random.IntN(100); {
	case n < 8 && len(present) < 6:
		w.startMember()
	case n < 12 && len(callers) < 4:
		w.startCaller()
	case n < 30 && len(w.active) > 0:
		w.heal(w.pick(w.activeKeys()))
	case n < 42:
		return w.inject("etcd's members", "etcd", "", etcdNodeFaults())
	case n < 54:
		return w.inject("etcd", "etcd", "", etcdFaults())
	case n < 58:
		return w.inject("the handlers", "the handlers", "", handlerFaults())
	case n < 64:
		return w.inject("", "an operator", w.pick(present), operatorActions())
	default:
		name := w.pick(slices.Concat(present, callers))
		if planner := w.planner(); planner != "" && w.random.IntN(4) == 0 {
			name = planner
		}
		return w.inject(name, name, name, clientFaults())
	}
	return true
}

// planner returns the member that is the planner, or "" if etcd does not respond in time.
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
	f := faults[w.random.IntN(len(faults))]
	ends := f.name == "is killed" || f.name == startsAgain || f.name == "leaves"
	switch {
	case w.active[key] != nil, w.unsupported(f.name),
		subject == victim && w.members[victim] != nil && len(w.healthyMembers()) <= 2,
		// Callers have no member record.
		slices.Contains([]string{leaseRevoked, leaseMissing, startsAgain}, f.name) && w.members[victim] == nil,
		ends && (victim == w.firstMember || w.calls.members[victim] != nil && len(w.running(w.calls)) <= 2):
		return false
	}
	if subject == victim {
		w.report.counts["a process "+f.name]++
	} else {
		w.report.counts[subject+" "+f.name]++
	}
	heal, detail := f.inject(w, victim)
	w.report.logf("%s %s: %s", subject, f.name, detail)
	if heal != nil {
		w.active[key] = &activeFault{fault: f, subject: subject, heal: heal}
	}
	return true
}

func (w *testbed) pick(names []string) string { return names[w.random.IntN(len(names))] }
