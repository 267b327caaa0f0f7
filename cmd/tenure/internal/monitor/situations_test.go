package monitor

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/job"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/internal/background"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
	"github.com/tenure-go/tenure/internal/groups/admin/edit"
	"github.com/tenure-go/tenure/internal/record"
)

// docs/testing.md#alerts describes these situations. Each writes its metrics, and what the alerts must make
// of them, to a file in $TENURE_RULE_TESTS. Prometheus is too large a dependency for this module, so
// TestAlerts_PageOnlyForStoppedFleets in integration/deploy runs these tests, and evaluates the files.

const (
	warmUp     = 3 * time.Minute // until a fault begins
	pageWithin = 10 * time.Minute

	busy      = 10 * time.Second // between two events
	badEvent  = int64(warmUp / busy)
	flushTime = 10 * time.Minute
	ackWait   = flushTime + time.Minute

	nightly   = 26 * time.Hour // a limit that no situation reaches
	retention = 10 * time.Minute

	// lossPagesWithin is the time from a stop until the page for its second loss.
	lossPagesWithin = retention + 15*time.Minute

	critical = `ALERTS{severity="critical",alertstate="firing"}`
)

var (
	errDown = errors.New("down")

	anyStream  = []lagSource{lagByMonitor, lagByOwners, lagUnknown}
	onlyHub    = []lagSource{lagByMonitor}
	withLag    = []lagSource{lagByMonitor, lagByOwners}
	withoutHub = []lagSource{lagByOwners, lagUnknown}
	withOwnLag = []lagSource{lagByOwners}
	withoutLag = []lagSource{lagUnknown}
)

func situation(t *testing.T, name string, streams []lagSource, play func(f *fleet, dir string)) {
	t.Helper()
	dir := os.Getenv("TENURE_RULE_TESTS")
	if dir == "" {
		t.Skip("only make test-deploy can evaluate the alerts")
	}

	for _, lag := range streams {
		t.Run(name+"/"+string(lag), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				f := newFleet(t, lag)
				f.scrape()
				f.every(time.Minute, f.scrape)
				play(f, dir)
			})
		})
	}
}

// pages plays a situation whose fault begins after warmUp. A critical alert must be firing within that time from then,
// and none before the fault.
func pages(t *testing.T, name string, streams []lagSource, within time.Duration, play func(f *fleet)) {
	t.Helper()
	situation(t, name, streams, func(f *fleet, dir string) {
		deadline := time.After(warmUp + within + time.Second)
		play(f)
		<-deadline

		expression := fmt.Sprintf("group(%s) unless group(last_over_time(%[1]s[1d] offset %v))", critical, within)
		f.writeRuleTest(dir, expression, object{"labels": "{}", "value": 1})
	})
}

// staysQuiet plays a situation, and another half hour. No critical alert may fire, and doctor must find no problem.
func staysQuiet(t *testing.T, name string, streams []lagSource, play func(f *fleet)) {
	t.Helper()
	situation(t, name, streams, func(f *fleet, dir string) {
		play(f)
		f.passWithoutProblems(30 * time.Minute)
		f.writeRuleTest(dir, "last_over_time("+critical+"[1d])")
	})
}

// goesUnnoticed plays a fault that the limits of the alerts admit to. No critical alert fires until play returns.
func goesUnnoticed(t *testing.T, name string, play func(f *fleet)) {
	t.Helper()
	situation(t, name, onlyHub, func(f *fleet, dir string) {
		play(f)
		f.writeRuleTest(dir, "last_over_time("+critical+"[1d])")
	})
}

func TestSituations_DeadMembers(t *testing.T) {
	pages(t, "a busy fleet dies", anyStream, pageWithin, func(f *fleet) {
		f.broker.publish(1000)
		f.consume(takes(busy), "a", "b")

		pass(warmUp)
		f.kill("a", "b")
	})

	pages(t, "a fleet dies after catching up", anyStream, pageWithin, func(f *fleet) {
		f.consume(takes(0), "a", "b")

		pass(warmUp)
		f.kill("a", "b")
		f.publishEvery(busy)
	})

	pages(t, "an archiver dies", anyStream, pageWithin+ackWait, func(f *fleet) {
		f.publishEvery(busy)
		f.consume(archiver(func(r *consumer.Receiver[int64]) { r.AckAll() }), "a")

		pass(warmUp)
		f.kill("a")
	})

	pages(t, "a member crashes every few seconds", anyStream, pageWithin, func(f *fleet) {
		f.publishEvery(busy)
		f.consume(takes(0), "a", "b")
		pass(warmUp)

		// It never lives long enough to handle an event, and is back before its lease expires.
		for range pageWithin / (5 * time.Second) {
			f.kill("b")
			f.consume(takes(time.Minute), "b")
			pass(5 * time.Second)
		}
	})

	pages(t, "a job has parts left, and no members", withoutLag, pageWithin, func(f *fleet) {
		f.runJob(4, partOf(2*time.Minute))

		pass(warmUp)
		f.kill("a")
	})
}

func TestSituations_FailingHandlers(t *testing.T) {
	poisoned := atBadEvent(func(context.Context) error { return errDown })
	hung := atBadEvent(func(ctx context.Context) error {
		<-ctx.Done()
		return ctx.Err()
	})

	pages(t, "a poison event", anyStream, pageWithin, func(f *fleet) {
		f.publishEvery(busy)
		f.consume(poisoned, "a", "b")
	})

	pages(t, "a poison event with Concurrency", anyStream, pageWithin, func(f *fleet) {
		f.publishEvery(busy)
		f.consumeConcurrently(4, poisoned, "a", "b")
	})

	pages(t, "a poison event during rollouts", anyStream, pageWithin, func(f *fleet) {
		f.publishEvery(busy)
		f.consume(poisoned, "v0")

		for version := range 6 {
			pass(2 * time.Minute)
			f.consume(poisoned, fmt.Sprint("v", version+1))
			f.stop(fmt.Sprint("v", version))
		}
	})

	pages(t, "a poison event without a monitor", withOwnLag, pageWithin, func(f *fleet) {
		f.withoutMonitor()
		f.publishEvery(busy)
		f.consume(poisoned, "a", "b")
	})

	pages(t, "a hung call", anyStream, pageWithin, func(f *fleet) {
		f.publishEvery(busy)
		f.consume(hung, "a", "b")
	})

	pages(t, "a hung call without a monitor", withOwnLag, pageWithin, func(f *fleet) {
		f.withoutMonitor()
		f.publishEvery(busy)
		f.consume(hung, "a", "b")
	})

	pages(t, "an archiver never flushes", anyStream, pageWithin+ackWait, func(f *fleet) {
		f.publishEvery(busy)

		pass(warmUp)
		f.consume(archiver(func(*consumer.Receiver[int64]) {}), "a")
	})
}

func TestSituations_Outages(t *testing.T) {
	pages(t, "the destination is down", anyStream, pageWithin, func(f *fleet) {
		f.publishEvery(busy)
		f.consume(failsFromBadEvent(), "a", "b")
	})

	// No part fails for 5 minutes: each uses up its attempts before that.
	pages(t, "a job's destination is down", withoutLag, pageWithin, func(f *fleet) {
		pass(warmUp)
		f.runJob(100, job.Whole(func(context.Context, job.Part) error { return errDown }))
	})

	pages(t, "the broker is down", anyStream, pageWithin, func(f *fleet) {
		f.warmUp()
		f.broker.change(func(s *brokerState) { s.err = errDown })
	})

	pages(t, "etcd is down", anyStream, pageWithin, func(f *fleet) {
		f.warmUp()
		f.stopEtcd()
	})

	pages(t, "etcd is down without a monitor", withoutHub, pageWithin, func(f *fleet) {
		f.withoutMonitor()
		f.warmUp()
		f.stopEtcd()
	})

	pages(t, "the monitor is down", onlyHub, pageWithin, func(f *fleet) {
		f.warmUp()
		f.removeTarget("monitor")
	})

	pages(t, "the stream is truncated", withoutHub, pageWithin, func(f *fleet) {
		f.broker.publish(200)
		f.warmUp()
		f.broker.change(func(s *brokerState) { s.events = 10 })
	})

	pages(t, "a hub is recreated under an SDK client", onlyHub, pageWithin, func(f *fleet) {
		f.broker.publish(200)
		f.publishEvery(busy)
		f.runSDKClient()

		pass(warmUp)
		f.broker.change(func(s *brokerState) { *s = brokerState{created: time.Now()} })
	})
}

func TestSituations_SlowButHealthy(t *testing.T) {
	staysQuiet(t, "an event every 12 minutes", anyStream, func(f *fleet) {
		f.publishEvery(12 * time.Minute)
		f.consume(takes(busy), "a", "b")
	})

	staysQuiet(t, "an idle worker", withoutLag, func(f *fleet) {
		idle := func(ctx context.Context, _ *balancer.Partition) error {
			<-ctx.Done()
			return ctx.Err()
		}

		f.start([]string{"a"}, func(client *clientv3.Client, options balancer.Options) (program, error) {
			return balancer.New(client, f.lag.group(), balancer.Fixed(brokerPartitions...), idle, &options)
		})
	})

	for name, interval := range map[string]time.Duration{"a busy archiver": busy, "a quiet archiver": 12 * time.Minute} {
		staysQuiet(t, name, anyStream, func(f *fleet) {
			f.publishEvery(interval)
			f.consume(archiver(func(r *consumer.Receiver[int64]) { r.AckAll() }), "a", "b")
		})
	}

	staysQuiet(t, "a Loop that filters", anyStream, func(f *fleet) {
		f.publishEvery(busy)
		f.consume(filteringArchiver(), "a", "b")
	})

	staysQuiet(t, "one long RetryAfter", anyStream, func(f *fleet) {
		quotaRenewal := time.Now().Add(25 * time.Minute)

		f.publishEvery(busy)
		f.consume(atBadEvent(func(context.Context) error {
			if delay := time.Until(quotaRenewal); delay > 0 {
				return tenure.RetryAfter(delay, errDown)
			}

			return nil
		}), "a", "b")
	})

	staysQuiet(t, "a shrinking backlog", anyStream, func(f *fleet) {
		f.broker.publish(1000)
		f.consume(takes(busy), "a", "b")
	})

	staysQuiet(t, "an SDK client has no checkpoint yet", onlyHub, func(f *fleet) { f.runSDKClient() })

	staysQuiet(t, "an SDK client", onlyHub, func(f *fleet) {
		f.publishEvery(busy)
		f.runSDKClient()
	})
}

func TestSituations_Operations(t *testing.T) {
	staysQuiet(t, "a rollout and a scale-out", anyStream, func(f *fleet) {
		f.warmUp()

		for _, old := range []string{"a", "b"} {
			f.consume(takes(0), "new-"+old)
			f.passWithoutProblems(time.Minute)
			f.stop(old)
			f.passWithoutProblems(time.Minute)
		}

		f.consume(takes(0), "c", "d", "e")
	})

	staysQuiet(t, "a rollout after a short outage", anyStream, func(f *fleet) {
		f.consume(filteringArchiver(), "a")
		pass(2 * flushTime)
		f.stopBrokerFor(20 * time.Second)

		pass(6 * time.Minute)
		f.consume(filteringArchiver(), "b")
		f.stop("a")
	})

	staysQuiet(t, "a paused group", anyStream, func(f *fleet) {
		f.warmUp()
		f.pause()

		f.passWithoutProblems(15 * time.Minute)
		f.stop("a", "b")
	})

	// The last part waits 12 minutes for its turn. The process stays, and is scraped.
	staysQuiet(t, "a job that finishes", withoutLag, func(f *fleet) { f.runJob(4, partOf(4*time.Minute)) })

	staysQuiet(t, "an idle hub's fleet is scaled to zero", onlyHub, func(f *fleet) {
		f.consume(takes(0), "a", "b")

		pass(warmUp)
		f.stop("a", "b")
	})
}

func TestSituations_OneFailureHidesNoOther(t *testing.T) {
	pages(t, "etcd is full", anyStream, pageWithin, func(f *fleet) {
		f.warmUp()
		f.etcd.SetNoSpace(true)
	})

	for _, other := range []string{"silent", "revoked"} {
		pages(t, "an SDK client hangs, and another hub is "+other, onlyHub, pageWithin, func(f *fleet) {
			f.addGroupsOfHub(other)
			f.broker.publish(200)
			f.publishEvery(busy)
			f.runSDKClient()

			pass(warmUp)
			require.Equal(f.t, hubDown, f.page.Hubs.stateOf(tenure.Group{Namespace: hubGroup.Namespace, Stream: other}))
			f.broker.change(func(s *brokerState) { *s = brokerState{created: time.Now()} })
		})
	}

	staysQuiet(t, "an idle fleet is scaled to zero, and another hub is silent", onlyHub, func(f *fleet) {
		f.consume(takes(0), "a")
		pass(warmUp)
		f.stop("a")
		f.addGroupsOfHub("silent")
	})

	pages(t, "a hub grows under an SDK client", onlyHub, pageWithin, func(f *fleet) {
		f.publishEvery(busy)
		f.runSDKClient()

		pass(warmUp)
		f.broker.change(func(s *brokerState) { s.added = []string{"4"} })
	})

	pages(t, "the source hangs and ignores its context", withOwnLag, pageWithin, func(f *fleet) {
		f.consume(takes(0), "a")

		pass(warmUp)
		f.broker.change(func(s *brokerState) { s.hangs = f.t.Context().Done() })
		f.publishEvery(busy)
	})
}

func TestSituations_Retention(t *testing.T) {
	pages(t, "a slow fleet loses events of a hub", onlyHub, 15*time.Minute, func(f *fleet) {
		f.publishAndRetain(150)
		f.consume(takes(5*time.Second), "a")
	})

	// The consumer first handles the events that it has read ahead.
	pages(t, "a slow fleet loses events of another stream", withoutHub, 30*time.Minute, func(f *fleet) {
		f.every(time.Second, func() { f.broker.publish(20) })
		f.publishAndRetain(2000)
		f.consume(takes(time.Second/2), "a")
	})

	pages(t, "a slow SDK client loses events", onlyHub, 15*time.Minute, func(f *fleet) {
		f.publishAndRetain(150)
		f.runSDKClientAt(2)
	})

	pages(t, "an SDK client loses 5 percent", onlyHub, 40*time.Minute, func(f *fleet) {
		f.publishEvery(time.Second)
		f.publishAndRetain(150)
		f.runSDKClientAt(19)
	})

	staysQuiet(t, "a new group starts at the oldest event", anyStream, func(f *fleet) {
		f.broker.publish(1000)
		f.publishAndRetain(1000)
		pass(time.Minute)
		f.consume(takes(800*time.Millisecond), "a")
	})
}

func TestSituations_StoppedGroupLosesEvents(t *testing.T) {
	pages(t, "calls keep failing within the limit", onlyHub, lossPagesWithin, func(f *fleet) {
		f.setLimit(nightly)
		f.retain(retention, busy)
		f.consume(failsFromBadEvent(), "a")
	})

	pages(t, "an archiver never flushes within the limit", onlyHub, lossPagesWithin, func(f *fleet) {
		f.setLimit(nightly)
		f.retain(retention, busy)
		f.runFor(warmUp)
		f.consume(archiver(func(*consumer.Receiver[int64]) {}), "a")
	})

	pages(t, "endless RetryAfter", onlyHub, lossPagesWithin, func(f *fleet) {
		f.retain(retention, busy)
		f.consume(atBadEvent(func(context.Context) error { return tenure.RetryAfter(time.Minute, errDown) }), "a")
	})

	pages(t, "a forgotten pause", onlyHub, lossPagesWithin, func(f *fleet) {
		f.retain(retention, busy)
		f.runFor(warmUp)
		f.pause()
	})

	for name, to := range map[string]tenure.Position{"an event": tenure.At(5), "earliest": record.BeforeFirst()} {
		pages(t, "a forgotten pause and a reset to "+name, onlyHub, lossPagesWithin, func(f *fleet) {
			f.retain(retention, busy)
			f.runFor(warmUp)
			f.pause()
			f.reset(to)
		})
	}

	pages(t, "a new group's fleet never comes", onlyHub, lossPagesWithin, func(f *fleet) {
		f.setLimit(nightly)
		f.retain(retention, busy)

		pass(warmUp)
		f.reset(f.broker.get().last())
	})

	pages(t, "an SDK client dies within the limit", onlyHub, lossPagesWithin, func(f *fleet) {
		f.setLimit(nightly)
		f.retain(retention, busy)
		client := f.runCountingClient(10)

		pass(warmUp)
		client.exit()
	})

	pages(t, "a dead fleet, and hourly deletions", onlyHub, 2*time.Hour, func(f *fleet) {
		f.setLimit(nightly)
		f.retain(retention, time.Hour)
		f.runFor(warmUp)
	})
}

func TestSituations_OldCheckpointIsNoLoss(t *testing.T) {
	staysQuiet(t, "an SDK client checkpoints less often than the retention", onlyHub, func(f *fleet) {
		f.setLimit(nightly)
		f.retain(retention, busy)
		f.runCountingClient(180)
		pass(retention)
	})

	staysQuiet(t, "such a client restarts", onlyHub, func(f *fleet) {
		f.setLimit(nightly)
		f.retain(retention, busy)
		client := f.runCountingClient(1000)

		pass(3 * retention)
		client.exit()
		pass(45 * time.Second)

		// Its count starts over, so no checkpoint is due.
		f.startSDKClient(func(brokerState) (int64, bool) { return 0, false })
	})

	staysQuiet(t, "such a worker fails once", onlyHub, func(f *fleet) {
		f.setLimit(nightly)
		f.retain(retention, busy)
		f.runFor(time.Minute)

		failure := time.After(3 * retention)
		worker := func(ctx context.Context, _ *balancer.Partition) error {
			select {
			case <-failure:
				return errDown
			case <-ctx.Done():
				return ctx.Err()
			}
		}

		f.start([]string{"a"}, func(client *clientv3.Client, options balancer.Options) (program, error) {
			return balancer.New(client, f.lag.group(), balancer.Fixed(brokerPartitions...), worker, &options)
		})
		pass(4 * retention)
	})

	staysQuiet(t, "a pause within the retention", onlyHub, func(f *fleet) {
		f.retainAnHour()
		f.runFor(warmUp)
		f.pause()
	})

	staysQuiet(t, "a periodic consumer within the retention", withLag, func(f *fleet) {
		f.setLimit(nightly)
		f.retainAnHour()
		f.runFor(time.Minute)

		pass(58 * time.Minute)
		f.consume(takes(0), "a")
	})

	staysQuiet(t, "the start of a compacted stream jumps", withLag, func(f *fleet) {
		f.retain(30*time.Second, 5*time.Minute)
		f.consume(takes(0), "a")
	})
}

func TestSituations_StartOnOldHub(t *testing.T) {
	staysQuiet(t, "a new archiver", withLag, func(f *fleet) {
		f.retainAnHour()
		f.consume(archiver(func(r *consumer.Receiver[int64]) { r.AckAll() }), "a")
	})

	for name, to := range map[string]tenure.Position{"an expired event": tenure.At(5), "earliest": record.BeforeFirst()} {
		staysQuiet(t, "a reset to "+name, withLag, func(f *fleet) {
			f.retainAnHour()
			f.runFor(warmUp)
			f.reset(to)
			f.consume(takes(8*time.Second), "a")
		})

		staysQuiet(t, "a new group's fleet comes late to "+name, onlyHub, func(f *fleet) {
			f.setLimit(nightly)
			f.retainAnHour()
			f.reset(to)

			pass(40 * time.Minute)
			f.consume(takes(8*time.Second), "a")
		})
	}
}

// These are the reasons for the advice to keep a limit well below the retention.
func TestSituations_LimitAndRetention(t *testing.T) {
	goesUnnoticed(t, "an SDK client hangs, with a limit above the retention", func(f *fleet) {
		f.setLimit(nightly)
		f.retain(retention, busy)
		client := f.runCountingClient(10)

		pass(warmUp)
		client.isHung.Store(true)
		pass(4 * retention)
	})

	pages(t, "an SDK client hangs, with a limit below the retention", onlyHub, 21*time.Minute, func(f *fleet) {
		f.setLimit(20 * time.Minute)
		f.retain(time.Hour, busy)
		client := f.runCountingClient(10)

		pass(warmUp)
		client.isHung.Store(true)
	})

	goesUnnoticed(t, "an SDK client is dead, within the limit and the retention", func(f *fleet) {
		f.setLimit(nightly)
		f.retainAnHour()
		client := f.runCountingClient(10)

		pass(warmUp)
		client.exit()
		pass(50 * time.Minute)
	})

	goesUnnoticed(t, "a periodic consumer loses 8 minutes before each run", func(f *fleet) {
		f.setLimit(65 * time.Minute)
		f.retain(51*time.Minute, busy)
		f.runFor(time.Minute)

		for range 2 {
			pass(59 * time.Minute)
			f.runFor(time.Minute)
		}
	})
}

func TestSituations_OwnLimits(t *testing.T) {
	staysQuiet(t, "a rollout between calls of 12 minutes within the stall limit", anyStream, func(f *fleet) {
		f.stallLimit = 2 * time.Hour
		f.publishEvery(busy)
		finishesCalls := func(client *clientv3.Client, options balancer.Options) (program, error) {
			options.DrainTimeout = 15 * time.Minute
			stream := consumer.Poll(f.broker.source(f.lag), time.Second, f.broker.fetch)
			return consumer.New(client, stream, takes(12*time.Minute), &consumer.Options{Options: options})
		}

		f.start([]string{"a"}, finishesCalls)
		pass(15 * time.Minute)
		f.start([]string{"b"}, finishesCalls)
		f.stop("a")
	})

	staysQuiet(t, "calls of 12 minutes within the limit", anyStream, func(f *fleet) {
		f.setLimit(30 * time.Minute)
		f.publishEvery(busy)
		f.consume(takes(12*time.Minute), "a")
	})

	pages(t, "a fleet with a limit dies", anyStream, 21*time.Minute, func(f *fleet) {
		f.setLimit(20 * time.Minute)
		f.warmUp()
		f.kill("a", "b")
	})

	staysQuiet(t, "a one-off reader has ended", anyStream, func(f *fleet) {
		f.setLimit(groups.NeverStuck)
		f.publishAndRetain(150)
		f.warmUp()
		f.stop("a", "b")
	})

	staysQuiet(t, "Poll every 10 minutes", anyStream, func(f *fleet) {
		f.pollInterval = 10 * time.Minute
		f.warmUp()
	})

	staysQuiet(t, "a part of an hour within the stall limit", withoutLag, func(f *fleet) {
		f.stallLimit = 2 * time.Hour
		f.runJob(2, partOf(time.Hour))
	})

	staysQuiet(t, "calls of 12 minutes within the stall limit", anyStream, func(f *fleet) {
		f.stallLimit = 15 * time.Minute
		f.publishEvery(busy)
		f.consume(takes(12*time.Minute), "a")
	})
}

func TestSituations_StallLimitExcusesNoFailure(t *testing.T) {
	pages(t, "a fleet dies", anyStream, pageWithin, func(f *fleet) {
		f.stallLimit = 2 * time.Hour
		f.consume(takes(time.Hour), "a")

		pass(warmUp)
		f.kill("a")
	})

	pages(t, "a fleet dies within its grace", anyStream, pageWithin, func(f *fleet) {
		f.stallLimit = 2 * time.Hour
		f.publishEvery(busy)
		f.start([]string{"a"}, func(client *clientv3.Client, options balancer.Options) (program, error) {
			options.Grace = 2 * time.Hour
			stream := consumer.Poll(f.broker.source(f.lag), time.Second, f.broker.fetch)
			return consumer.New(client, stream, takes(time.Hour), &consumer.Options{Options: options})
		})

		pass(warmUp)
		f.kill("a")
	})

	pages(t, "a job dies", withoutLag, pageWithin, func(f *fleet) {
		f.stallLimit = 2 * time.Hour
		f.runJob(2, partOf(time.Hour))

		pass(warmUp)
		f.kill("a")
	})

	pages(t, "a member keeps crashing", anyStream, pageWithin, func(f *fleet) {
		f.stallLimit = 2 * time.Hour
		f.warmUp()

		for range pageWithin / time.Minute {
			f.kill("b")
			f.consume(takes(time.Hour), "b")
			pass(time.Minute)
		}
	})

	pages(t, "the destination is down", anyStream, pageWithin, func(f *fleet) {
		f.stallLimit = 2 * time.Hour
		f.publishEvery(busy)
		f.consume(failsFromBadEvent(), "a")
	})

	pages(t, "the destination is down without a monitor", withOwnLag, pageWithin, func(f *fleet) {
		f.withoutMonitor()
		f.stallLimit = 2 * time.Hour
		f.publishEvery(busy)
		f.consume(failsFromBadEvent(), "a")
	})
}

// setLimit is "tenure group stuck-after".
func (f *fleet) setLimit(limit time.Duration) {
	require.NoError(f.t, admin.SetStuckAfter(f.t.Context(), f.operator, f.lag.group(), limit))
}

// publishAndRetain publishes an event each second, and keeps only the latest ones.
func (f *fleet) publishAndRetain(retained int64) {
	f.every(time.Second, func() {
		f.broker.change(func(s *brokerState) {
			s.events++
			s.dropped = max(0, s.events-retained)
		})
	})
}

// retain makes the stream busy. At each interval, it drops the events that are older than age.
func (f *fleet) retain(age, interval time.Duration) {
	f.publishEvery(busy)
	f.every(interval, func() {
		f.broker.change(func(s *brokerState) { s.dropped = max(0, s.events-int64(age/busy)) })
	})
}

// retainAnHour is retain for a stream that is already dropping events.
func (f *fleet) retainAnHour() {
	f.broker.publish(500)
	f.retain(time.Hour, busy)
	pass(time.Minute)
}

// runFor runs a healthy member for that time.
func (f *fleet) runFor(d time.Duration) {
	f.consume(takes(0), "a")
	pass(d)
	f.stop("a")
}

// pause is "tenure partition pause --all".
func (f *fleet) pause() {
	require.NoError(f.t, admin.Pause(f.t.Context(), f.operator, f.snapshot(), groups.Control{}, brokerPartitions...))
}

// reset writes the checkpoints of "tenure checkpoint reset --all", or for a new group those of --if-new.
func (f *fleet) reset(to tenure.Position) {
	for _, id := range brokerPartitions {
		since := f.snapshot()
		c, err := edit.Reset(since, edit.NewRequest(id, "operator"), to, false)
		require.NoError(f.t, err)
		require.NoError(f.t, f.operator.RewriteCheckpoints(f.t.Context(), since, []tenure.Checkpoint{c}, nil))
	}
}

// addGroupsOfHub shows the monitor many groups of another team, which raise no alerts themselves.
func (f *fleet) addGroupsOfHub(name string) {
	for i := range 14 {
		f.page.Groups.Update(&groups.Snapshot{
			Group:    tenure.Group{Namespace: hubGroup.Namespace, Stream: name, Name: fmt.Sprint("g", i)},
			Controls: groups.Controls{Partitions: []string{"0"}, StuckAfter: groups.NeverStuck},
		}, time.Now())
	}
}

// warmUp runs two healthy members of a busy stream for that time.
func (f *fleet) warmUp() {
	f.publishEvery(busy)
	f.consume(takes(0), "a", "b")
	pass(warmUp)
}

// withoutMonitor hides the monitor from Prometheus, even in the first scrape.
func (f *fleet) withoutMonitor() {
	f.removeTarget("monitor")
	clear(f.scrapes[0])
}

// runSDKClient calls the store as the gateway does for an SDK's processor. It renews its claims, and checkpoints the
// events after its position. If the hub is recreated, it waits for them without an error, as Filebeat does.
func (f *fleet) runSDKClient() { f.runSDKClientAt(math.MaxInt32) }

// runSDKClientAt is runSDKClient for a client that handles at most that many events between two renewals.
func (f *fleet) runSDKClientAt(speed int64) {
	position := f.broker.get().events - 1

	f.startSDKClient(func(s brokerState) (int64, bool) {
		before := position
		position = max(position, min(s.events-1, max(position, s.dropped-1)+speed))

		return position, position > before
	})
}

// runCountingClient runs an SDK client that keeps up. It checkpoints at its start, and then after that many events.
func (f *fleet) runCountingClient(count int64) *sdkClient {
	var due int64

	return f.startSDKClient(func(s brokerState) (int64, bool) {
		if s.events < due {
			return 0, false
		}

		due = s.events + count
		return s.events - 1, true
	})
}

// sdkClient is a running SDK client.
type sdkClient struct {
	isHung atomic.Bool // it only renews its claims
	exit   func()
}

// startSDKClient starts a client that calls next after each renewal, for the checkpoint of all partitions.
func (f *fleet) startSDKClient(next func(brokerState) (checkpoint int64, isDue bool)) *sdkClient {
	ctx := context.WithoutCancel(f.t.Context())
	client, _ := f.connect()
	store, err := etcdstore.NewCheckpointStore(ctx, client, &etcdstore.CheckpointStoreOptions{Clock: testkit.Clock()})
	require.NoError(f.t, err)

	var owned []tenure.Ownership
	for _, id := range brokerPartitions {
		owned = append(owned, tenure.Ownership{Group: hubGroup, PartitionID: id, OwnerID: "processor"})
	}

	sdk := new(sdkClient)
	round := func() {
		if owned, err = store.ClaimOwnership(ctx, owned); err != nil {
			f.t.Error(err)
		}

		number, isDue := next(f.broker.get())
		if !isDue || sdk.isHung.Load() {
			return
		}

		for _, id := range brokerPartitions {
			c := tenure.Checkpoint{Group: hubGroup, PartitionID: id, Position: tenure.At(number)}
			assert.NoError(f.t, store.UpdateCheckpoint(ctx, c))
		}
	}

	sdk.exit = background.Start(f.t.Context(), func(running context.Context) {
		for background.Pause(running, busy) {
			round()
		}

		assert.NoError(f.t, store.Close(ctx))
	})
	f.t.Cleanup(sdk.exit)

	return sdk
}

func takes(d time.Duration) consumer.Handler[int64] {
	return consumer.Each(func(ctx context.Context, _ event) error {
		background.Pause(ctx, d)
		return ctx.Err()
	})
}

func partOf(d time.Duration) job.Handler {
	return job.Whole(func(ctx context.Context, _ job.Part) error {
		background.Pause(ctx, d)
		return ctx.Err()
	})
}

// atBadEvent returns a handler that succeeds, except that it calls do for one event of one partition.
func atBadEvent(do func(context.Context) error) consumer.Handler[int64] {
	return consumer.Each(func(ctx context.Context, e event) error {
		if e.Partition.ID == "0" && e.Value == badEvent {
			return do(ctx)
		}

		return nil
	})
}

func failsFromBadEvent() consumer.Handler[int64] {
	return consumer.Each(func(_ context.Context, e event) error {
		if e.Value >= badEvent {
			return tenure.Transient(errDown)
		}

		return nil
	})
}

// archiver returns a handler that collects events, and calls flush every flushTime.
func archiver(flush func(*consumer.Receiver[int64])) consumer.Handler[int64] {
	return collect(func(consumer.Received[int64]) {}, flush)
}

// filteringArchiver returns an archiver that acknowledges most events immediately, because it does not want them.
func filteringArchiver() consumer.Handler[int64] {
	filter := func(e consumer.Received[int64]) {
		if e.Value%10 != 0 {
			e.Ack()
		}
	}

	return collect(filter, func(r *consumer.Receiver[int64]) { r.AckAll() })
}

func collect(add func(consumer.Received[int64]), flush func(*consumer.Receiver[int64])) consumer.Handler[int64] {
	fillFile := func(ctx context.Context, r *consumer.Receiver[int64]) error {
		ctx, cancel := context.WithTimeout(ctx, flushTime)
		defer cancel()

		for {
			events, err := r.Receive(ctx, 100)
			if err != nil {
				return err
			}

			for _, e := range events {
				add(e)
			}
		}
	}

	return consumer.Loop(ackWait, func(ctx context.Context, r *consumer.Receiver[int64]) error {
		for {
			err := fillFile(ctx, r)
			flush(r)

			if !errors.Is(err, context.DeadlineExceeded) {
				return err
			}
		}
	})
}
