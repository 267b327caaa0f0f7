//go:build integration

package recipes_test

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"golang.org/x/sync/semaphore"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/balancer/health"
)

// pollers returns a service in which the polls of the tenant "hung" never get a response.
func pollers() *service {
	return &service{poll: func(ctx context.Context, tenant string) error {
		if tenant == "hung" {
			<-ctx.Done()
		}

		return sleep(ctx, time.Second)
	}}
}

func TestPollTenant_RestartsOnlyHungPoller(t *testing.T) {
	tenants := []string{"healthy", "hung"}

	play(t, "without a limit", tenants, func(t *testing.T, f *fleet) {
		f.start("pod", pollers().pollTenant)

		require.Zero(t, f.secondsFailing("hung", 10*time.Minute))
		require.Equal(t, 1, f.startsOf("hung"))
		require.Empty(t, f.logs.All())
	})

	play(t, "without marks", tenants, func(t *testing.T, f *fleet) {
		f.options.StallLimit = 30 * time.Second
		f.start("pod", idle)

		pass(10 * time.Minute)
		require.Greater(t, f.startsOf("healthy"), 5)
	})

	play(t, "with both", tenants, func(t *testing.T, f *fleet) {
		f.options.StallLimit = 30 * time.Second
		f.start("pod", pollers().pollTenant)

		// The second stall is published, and that lasts across the restarts.
		took := f.await("it is failing", func() bool { return f.snapshot().Failures["hung"].Count > 0 })
		require.InDelta(t, 62, took.Seconds(), 3)
		require.Equal(t, 600, f.secondsFailing("hung", 10*time.Minute))

		// The log names only that tenant, and the marks of the other have written nothing.
		for _, entry := range f.logs.All() {
			require.Equal(t, "handler failed", entry.Message)
			require.Equal(t, "hung", entry.ContextMap()["partition"])
		}
		require.Equal(t, 1, f.startsOf("healthy"))
		require.True(t, f.snapshot().Checkpoints.Get("healthy").Position.IsZero())
	})
}

// A run of a minute counts as a recovery, so each stall is a first failure.
func TestPollTenant_LimitOfMinuteShowsOnlyInLogAndMetric(t *testing.T) {
	play(t, "a minute", []string{"hung"}, func(t *testing.T, f *fleet) {
		f.options.StallLimit = time.Minute
		p := f.start("pod", pollers().pollTenant)

		require.Zero(t, f.secondsFailing("hung", 10*time.Minute))
		require.Equal(t, 9, f.logs.FilterMessage("handler failed").Len())
		require.Equal(t, 9, p.failures(t, "stalled"))
	})
}

func TestPollTenant_IgnoredContextFailsLiveness(t *testing.T) {
	deaf := func(t *testing.T) *service {
		return &service{poll: func(context.Context, string) error {
			<-t.Context().Done()
			return nil
		}}
	}

	play(t, "two pods", []string{"hung"}, func(t *testing.T, f *fleet) {
		f.options.StallLimit = 30 * time.Second
		pods := f.startAll(2, deaf(t).pollTenant)
		isDead := func(p *pod) bool { return p.member.Alive(t.Context()) != nil }

		// The first pod asks for a restart a minute after the stall.
		took := f.await("a pod is not alive", func() bool { return slices.ContainsFunc(pods, isDead) })
		require.InDelta(t, 90, took.Seconds(), 3)

		// The tenant has moved by then, and does the same to the other pod.
		require.Equal(t, 2, f.startsOf("hung"))
		f.await("no pod is alive", func() bool { return isDead(pods[0]) && isDead(pods[1]) })

		require.Equal(t, 600, f.secondsFailing("hung", 10*time.Minute))
		require.Equal(t, 2, f.logs.FilterMessage("handler overdue").FilterField(zap.String("partition", "hung")).Len())
	})
}

// editor is a customer who edits their settings.
type editor struct {
	mu      sync.Mutex
	version int
	current context.Context
	outdate context.CancelFunc

	applied atomic.Int64 // the version that has started last
	running gauge
}

func newEditor() *editor {
	e := new(editor)
	e.current, e.outdate = context.WithCancel(context.Background())

	return e
}

func (e *editor) settings(string) (int, context.Context) {
	e.mu.Lock()
	defer e.mu.Unlock()

	return e.version, e.current
}

func (e *editor) edit(version int) {
	e.mu.Lock()
	defer e.mu.Unlock()

	e.outdate()
	e.version = version
	e.current, e.outdate = context.WithCancel(context.Background())
}

// work takes 200 ms to stop.
func (e *editor) work(ctx context.Context, _ *balancer.Partition, version int) error {
	e.running.add(1)
	defer e.running.add(-1)
	e.applied.Store(int64(version))

	<-ctx.Done()
	pass(200 * time.Millisecond)

	return ctx.Err()
}

// editEightTimes edits 20 s after the last edit has taken effect, and returns the longest time that this took.
func (e *editor) editEightTimes(f *fleet) (longest time.Duration) {
	for version := 1; version <= 8; version++ {
		pass(20 * time.Second)
		e.edit(version)

		longest = max(longest, f.await("the edit is applied", func() bool { return e.applied.Load() == int64(version) }))
	}

	f.t.Logf("an edit took up to %v", longest)

	return longest
}

func TestFollowSettings_AppliesEditsWithoutFailure(t *testing.T) {
	play(t, "the handler returns", []string{"acme"}, func(t *testing.T, f *fleet) {
		e := newEditor()
		f.start("pod", func(ctx context.Context, p *balancer.Partition) error {
			version, current := e.settings(p.ID())
			ctx, cancel := context.WithCancel(ctx)
			defer cancel()
			defer context.AfterFunc(current, cancel)()

			return e.work(ctx, p, version)
		})

		require.Greater(t, e.editEightTimes(f), 30*time.Second)
		require.Positive(t, f.snapshot().Failures["acme"].Count)
	})

	play(t, "the handler loops", []string{"acme"}, func(t *testing.T, f *fleet) {
		e := newEditor()
		f.start("pod", (&service{settings: e.settings, work: e.work}).followSettings)

		require.Less(t, e.editEightTimes(f), time.Second)
		require.Equal(t, 1, e.running.highest())
		require.Equal(t, 1, f.startsOf("acme"))
		require.Empty(t, f.logs.All())
	})

	play(t, "the work fails", []string{"acme"}, func(t *testing.T, f *fleet) {
		fail := func(context.Context, *balancer.Partition, int) error { return errors.New("invalid settings") }
		f.start("pod", (&service{settings: newEditor().settings, work: fail}).followSettings)

		require.Greater(t, f.secondsFailing("acme", time.Minute), 55)
	})
}

// switchedOff is a connection attempt that Linux gives up after 127 s.
func switchedOff(ctx context.Context, _ string) (net.Conn, error) {
	return nil, errors.Join(errors.New("connection timed out"), sleep(ctx, 127*time.Second))
}

func TestConnectDevice_ShowsOfflineDeviceAsFailing(t *testing.T) {
	play(t, "without a timeout", []string{"router"}, func(t *testing.T, f *fleet) {
		f.start("pod", func(ctx context.Context, p *balancer.Partition) error {
			_, err := switchedOff(ctx, p.ID())
			return err
		})

		require.Zero(t, f.secondsFailing("router", 30*time.Minute))
	})

	play(t, "with a timeout", []string{"router"}, func(t *testing.T, f *fleet) {
		f.start("pod", (&service{dial: switchedOff}).connectDevice)

		require.InDelta(t, 1740, f.secondsFailing("router", 30*time.Minute), 5)
	})
}

// TestMonitor_TellsStuckFromDelayed shows what the monitor makes of the requested delay.
func TestTolerateOffline_StatesDelayAfterEachAttempt(t *testing.T) {
	play(t, "five attempts", []string{"router"}, func(t *testing.T, f *fleet) {
		p := f.start("pod", (&service{dial: switchedOff}).tolerateOffline)

		// The monitor's clock runs only while the record has no delay. That is never for longer than an attempt.
		for range 5 {
			attempt := f.await("it waits", func() bool { return !f.snapshot().Failures["router"].RetryAt.IsZero() })
			require.Less(t, attempt, 40*time.Second)
			require.Positive(t, f.snapshot().Failures["router"].Count)

			f.await("it tries again", func() bool { return f.snapshot().Failures["router"].RetryAt.IsZero() })
		}

		// The attempts still count toward TenureHandlersFail.
		require.Equal(t, 5, p.failures(t, "error"))
	})
}

// database accepts 100 queries at a time, each of which takes 200 ms.
type database struct {
	queries, rejected gauge
}

func (d *database) load(ctx context.Context, _ string) error {
	if d.queries.add(1) > 100 {
		d.queries.add(-1)
		d.rejected.add(1)

		return errors.New("too many connections")
	}
	defer d.queries.add(-1)

	return sleep(ctx, 200*time.Millisecond)
}

// counting returns a handler that counts in a gauge while it runs.
func counting(running *gauge) balancer.Handler {
	return func(ctx context.Context, p *balancer.Partition) error {
		running.add(1)
		defer running.add(-1)

		return idle(ctx, p)
	}
}

func TestLoadInTurn_SparesDatabase(t *testing.T) {
	tenants := names("tenant", 1000)

	// startWith returns how long it takes until four pods, each with a semaphore of that size, serve all tenants.
	startWith := func(f *fleet, db *database, size int64) time.Duration {
		var serving gauge
		for _, name := range names("pod", 4) {
			s := &service{loading: semaphore.NewWeighted(size), load: db.load, serve: counting(&serving)}
			f.start(name, s.loadInTurn)
		}

		took := f.await("all are served", func() bool { return serving.now() == len(tenants) })
		f.t.Logf("all are served after %v and %d rejections", took, db.rejected.now())

		return took
	}

	play(t, "unlimited", tenants, func(t *testing.T, f *fleet) {
		db := new(database)
		require.Greater(t, startWith(f, db, 1000), 3*time.Second)
		require.Greater(t, db.rejected.now(), 1000)
	})

	play(t, "25 per pod", tenants, func(t *testing.T, f *fleet) {
		db := new(database)
		require.Less(t, startWith(f, db, 25), 3*time.Second)
		require.Zero(t, db.rejected.now())
	})
}

func TestCapacity_ProtectsFirstPod(t *testing.T) {
	tenants := names("tenant", 600)

	startInTurn := func(f *fleet) (pods []*pod) {
		for _, name := range names("pod", 6) {
			pods = append(pods, f.start(name, idle))
			pass(5 * time.Second)
		}

		f.await("the shares are even", func() bool {
			return !slices.ContainsFunc(pods, func(p *pod) bool { return p.running.now() != 100 })
		})

		return pods
	}

	play(t, "no options", tenants, func(t *testing.T, f *fleet) {
		require.Equal(t, 600, startInTurn(f)[0].running.highest())
	})

	play(t, "a delay", tenants, func(t *testing.T, f *fleet) {
		// The delay helps a new group.
		f.options.RebalanceDelay = 10 * time.Second
		pods := startInTurn(f)
		require.Equal(t, 100, pods[0].running.highest())

		// It does not help after the fleet was stopped.
		for _, p := range pods {
			p.stop()
		}
		require.Equal(t, 600, startInTurn(f)[0].running.highest())
	})

	play(t, "a capacity", tenants, func(t *testing.T, f *fleet) {
		f.options.Capacity = 150
		pods := startInTurn(f)
		require.Equal(t, 150, pods[0].running.highest())

		// Three pods have no room for all tenants.
		for _, p := range pods[3:] {
			p.stop()
		}
		pass(time.Minute)
		require.Equal(t, 450, pods[0].running.now()+pods[1].running.now()+pods[2].running.now())
	})
}

// rollOut replaces six pods whose tenants take a minute to warm up, and returns the fewest that were warm. Like a
// Deployment with a surge of 1, it stops an old pod once a new one has been ready for 5 s.
func rollOut(f *fleet, checkerOf func(*balancer.Member, *service) health.Checker) (fewest int) {
	var warm gauge
	start := func(name string) (*pod, health.Checker) {
		load := func(ctx context.Context, _ string) error { return sleep(ctx, time.Minute) }
		s := &service{load: load, serve: counting(&warm)}
		p := f.start(name, s.warmUp)

		return p, checkerOf(p.member, s)
	}

	var old []*pod
	for _, name := range names("old", 6) {
		p, _ := start(name)
		old = append(old, p)
	}
	f.await("all are warm", func() bool { return warm.now() == len(f.tenants) })

	began := time.Now()
	fewest = warm.now()
	for i, name := range names("new", 6) {
		_, checker := start(name)
		lastUnready := time.Now()

		f.await("the pod is available", func() bool {
			fewest = min(fewest, warm.now())
			if checker.Ready() != nil {
				lastUnready = time.Now()
			}

			return time.Since(lastUnready) >= 5*time.Second
		})
		old[i].stop()
	}

	f.t.Logf("at least %d tenants were warm, in a rollout of %v", fewest, time.Since(began))

	return min(fewest, warm.now())
}

func TestWarmMember_PacesRollout(t *testing.T) {
	tenants := names("tenant", 120)

	play(t, "the member's readiness", tenants, func(t *testing.T, f *fleet) {
		fewest := rollOut(f, func(m *balancer.Member, _ *service) health.Checker { return m })
		require.Less(t, fewest, 20)
	})

	play(t, "readiness that waits", tenants, func(t *testing.T, f *fleet) {
		fewest := rollOut(f, func(m *balancer.Member, s *service) health.Checker { return warmMember{m, &s.warming} })
		require.GreaterOrEqual(t, fewest, 80)
	})
}

func TestCountWork_BalancesHeavyTenants(t *testing.T) {
	tenants := names("tenant", 200)

	// loadsAfter starts four pods. Then eight tenants, which two of them own, become 50 times as heavy as the others.
	loadsAfter := func(f *fleet, d time.Duration) []int {
		var heavy sync.Map
		weightOf := func(tenant string) int {
			if _, isHeavy := heavy.Load(tenant); isHeavy {
				return 50
			}

			return 1
		}

		step := func(ctx context.Context, tenant string) (int64, error) {
			return int64(10 * weightOf(tenant)), sleep(ctx, 10*time.Second)
		}
		f.startAll(4, (&service{step: step}).countWork)
		pass(5 * time.Second)

		assigned := f.snapshot().Assignments
		for _, tenant := range slices.Concat(assigned["pod-0000"].Partitions[:4], assigned["pod-0001"].Partitions[:4]) {
			heavy.Store(tenant, true)
		}
		pass(d)

		loads := make([]int, 4)
		for tenant, o := range f.snapshot().Ownerships.All() {
			loads[slices.Index(names("pod", 4), o.OwnerID)] += weightOf(tenant)
		}
		f.t.Logf("the loads are %v", loads)

		return loads
	}

	play(t, "by count", tenants, func(t *testing.T, f *fleet) {
		require.Equal(t, []int{246, 246, 50, 50}, loadsAfter(f, time.Minute))
	})

	play(t, "by load", tenants, func(t *testing.T, f *fleet) {
		f.options = byLoad()
		require.Less(t, slices.Max(loadsAfter(f, 15*time.Minute)), 180)
	})
}

func TestByLoad_DisablesStallLimit(t *testing.T) {
	play(t, "a hung poller", []string{"hung"}, func(t *testing.T, f *fleet) {
		f.options = byLoad()
		f.options.StallLimit = 30 * time.Second
		f.start("pod", func(ctx context.Context, p *balancer.Partition) error {
			p.Mark(tenure.At(0))
			return idle(ctx, p)
		})

		pass(10 * time.Minute)
		require.Equal(t, 1, f.startsOf("hung"))
	})
}

// This is the last section of docs/runbooks/crashing-partition.md.
func TestGrace_KeepsCrashesOnOnePod(t *testing.T) {
	tenants := names("tenant", 120)

	// podsCrashed returns how many of six pods one tenant crashes in 10 minutes, if each restarts after 5 minutes.
	podsCrashed := func(f *fleet) int {
		crashes := make(chan string, 1000)
		pods := make(map[string]*pod)
		start := func(name string) {
			pods[name] = f.start(name, func(ctx context.Context, p *balancer.Partition) error {
				if p.ID() == tenants[37] && sleep(ctx, 3*time.Second) == nil {
					crashes <- name
				}

				return idle(ctx, p)
			})
		}
		for _, name := range names("pod", 6) {
			start(name)
		}

		crashed := make(map[string]bool)
		restarts := make(chan string, 1000)
		for end := time.After(10 * time.Minute); ; {
			select {
			case name := <-crashes:
				crashed[name] = true
				pods[name].kill()
				timer := time.AfterFunc(5*time.Minute, func() { restarts <- name })
				f.t.Cleanup(func() { timer.Stop() })
			case name := <-restarts:
				start(name)
			case <-end:
				return len(crashed)
			}
		}
	}

	play(t, "no grace", tenants, func(t *testing.T, f *fleet) {
		require.Equal(t, 6, podsCrashed(f))
	})

	play(t, "6 minutes", tenants, func(t *testing.T, f *fleet) {
		f.options.Grace = 6 * time.Minute
		require.Equal(t, 1, podsCrashed(f))
	})
}
