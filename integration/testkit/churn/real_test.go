package churn

import (
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

func TestMain(m *testing.M) { etcdtest.Main(m) }

// newRealService starts an etcd with the default limits, in its own process.
func newRealService(t *testing.T, tenants int) *service {
	t.Helper()

	etcd := etcdtest.StartProcesses(t, 1, etcdtest.Defaults)
	s := newService(t, tenants, func(changes ...func(*clientv3.Config)) *clientv3.Client {
		return etcdtest.NewClient(t, etcd.Endpoints(), changes...)
	})
	t.Cleanup(s.stop)

	return s
}

func TestChangingListOnRealEtcd_MeetsTargets(t *testing.T) {
	testkit.SkipUnlessSoak(t) // Each case takes over three minutes.
	t.Parallel()

	for _, c := range Cases() {
		t.Run(c.String(), func(t *testing.T) {
			t.Parallel()

			s := newRealService(t, c.Tenants)
			defer s.stop()

			requireTargets(t, c, c.play(s))
		})
	}
}

// Their IDs are over twice as long as the largest request that etcd accepts.
func TestHundredThousandTenants_StartDeployAndChange(t *testing.T) {
	testkit.SkipUnlessSoak(t) // It takes minutes, and 3 GB of memory.

	const tenants = 100_000

	s := newRealService(t, tenants)
	defer s.stop()

	// All replicas share the CPUs of one machine with etcd.
	s.options.LeaseTTL = 30 * time.Second
	s.refreshes = true

	step := func(name string, do func()) counts {
		began := time.Now()
		do()
		s.settle()

		counted := s.takeCounts()
		t.Logf("%s: %v, %+v", name, time.Since(began).Round(time.Second/10), counted)

		return counted
	}

	step("start", func() {
		for range 10 {
			s.start()
		}
	})

	var memory runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&memory)
	t.Logf("heap and stacks: %d bytes per tenant", (memory.HeapAlloc+memory.StackInuse)/tenants)

	step("deploy", s.deploy)

	// The departed tenant visits the replicas, each of which rewrites a page of its assignment.
	changed := step("one arrival and one departure", func() { s.change(1, 1) })
	require.Less(t, changed.stored, 150_000)

	// No member's record has room for all that it then lacks.
	step("half leave", func() { s.change(0, tenants/2) })
}
