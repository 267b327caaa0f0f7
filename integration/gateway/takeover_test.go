//go:build integration && sdks

package gateway

import (
	"net/http"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
)

// pair is two processes that have one partition each.
type pair struct {
	victim    *consumer
	survivor  *consumer
	partition string // the victim's
}

// newPairFleet returns a fleet whose two partitions have the events 0 to 9.
func newPairFleet(t *testing.T, store store) *fleet {
	t.Helper()
	return newFleetOn(t, store, hubsim.Options{Partitions: 2, Events: 20})
}

// startPair returns right after the round in which the survivor took its share. All events are checkpointed by then.
func (f *fleet) startPair(of client) pair {
	f.t.Helper()
	p := pair{victim: f.serve("victim", of), partition: "0"}
	p.victim.awaitEvent("checkpointed", 9)

	// A greedy Java process balances again before it has the result of its first claim, and may then take both.
	p.survivor = f.serve("survivor", of, "ONE_PER_ROUND=1")
	taken := p.survivor.awaitReport("its partition", 0, func(r report) bool { return r.Kind == "opened" })
	if taken.Partition == "0" {
		p.partition = "1"
	}
	return p
}

// A process hangs between an event and its checkpoint, while its gateway keeps the lease alive. The SDK's expiration
// interval decides when another process takes over, on both stores. Only the gateway rejects the late checkpoint.
func TestTakeover_OfHungProcessAfterExpiration(t *testing.T) {
	t.Parallel()
	forEachClient(t, func(t *testing.T, client client) {
		t.Helper()
		forEachStore(t, func(t *testing.T, store store) {
			t.Helper()
			f := newPairFleet(t, store)
			f.expiration = shortExpiration
			p := f.startPair(client)

			held := event{p.partition, 10}
			p.victim.holdHandlers()
			f.hub.Append(p.partition, 10)
			p.victim.awaitEvent("holding", held.N, held.Partition)
			p.victim.signalClient(syscall.SIGSTOP)
			hung := time.Now()

			// The last renewal was up to a round before the hang, and the takeover is up to a round after the
			// expiration. The rest of the margins is for timestamps in whole seconds, and for a busy machine.
			earliest := f.expiration / 2
			latest := 2 * f.expiration
			f.awaitWithin(latest, "the survivor takes over", func() bool {
				return len(p.survivor.matching("opened")) > 1
			})
			require.Greater(t, time.Since(hung), earliest, "time until the takeover")
			p.survivor.awaitEvent("checkpointed", 19, p.partition)

			p.victim.signalClient(syscall.SIGCONT)
			late := p.victim.checkpointHeld(held)
			if store == onGateway {
				require.Equal(t, http.StatusPreconditionFailed, late.Status)
			} else {
				require.Equal(t, "checkpointed", late.Kind)
			}
			f.verify()
		})
	})
}

// After kill -9, the gateway's takeover waits for the survivor's next round, and that on Blob storage also for the
// expiration. A process is killed in the middle of the survivor's round, which gives the average wait.
func TestTakeover_AfterKillIsFiveTimesAsFast(t *testing.T) {
	t.Parallel()
	for _, defaults := range []struct {
		client     client
		interval   time.Duration
		expiration time.Duration
	}{
		{java, 30 * time.Second, 2 * time.Minute},
		{golang, 10 * time.Second, time.Minute},
		{python, 10 * time.Second, time.Minute}, // a third of its defaults
		{javascript, 10 * time.Second, time.Minute},
	} {
		t.Run(defaults.client.name, func(t *testing.T) {
			t.Parallel()
			took := make(map[store]time.Duration)
			for _, store := range []store{onAzurite, onGateway} {
				t.Run(string(store), func(t *testing.T) {
					f := newPairFleet(t, store)
					f.interval = defaults.interval
					f.expiration = defaults.expiration
					took[store] = f.measureTakeover(defaults.client)
				})
			}
			if len(took) < 2 {
				return // A subtest has failed, or was not selected.
			}

			ratio := took[onAzurite].Seconds() / took[onGateway].Seconds()
			t.Logf("takeover after %.1f s on Azurite and %.1f s on the gateway: %.1f times as fast",
				took[onAzurite].Seconds(), took[onGateway].Seconds(), ratio)
			require.GreaterOrEqual(t, ratio, 5.0)
		})
	}
}

// measureTakeover returns the time from kill -9 until the survivor handles an event of the victim's partition.
func (f *fleet) measureTakeover(of client) time.Duration {
	f.t.Helper()
	f.forbidsRejections = true
	p := f.startPair(of)
	<-time.After(f.interval / 2)

	killed := time.Now()
	p.victim.kill()
	f.appendToEach(10)
	p.survivor.awaitEvent("handled", 10, p.partition)
	took := time.Since(killed)

	p.survivor.awaitEvent("checkpointed", 19)
	f.verifyOutcome([]string{"0-19", "0-19"})
	return took
}
