package etcdtest

import (
	"errors"
	"fmt"
	"os"
	"runtime/debug"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/tenure-go/tenure/integration/testkit"
)

// leakTimeout is how long findLeaks waits for goroutines to exit. Connections between embedded etcd nodes outlive the
// nodes by a few seconds.
const leakTimeout = 15 * time.Second

// Main is the TestMain of packages that use this one. It calls [Run] and exits.
func Main(m *testing.M) { os.Exit(Run(m)) }

// Run runs the tests, checks that they leak no goroutines, and returns the exit status. The options exclude goroutines
// from the check. Run also calls [RunMember], so [StartProcesses] can use the test binary. Unlike
// goleak.VerifyTestMain, it waits for the goroutines that outlive etcd by a few seconds.
func Run(m *testing.M, options ...goleak.Option) int {
	RunMember()
	testkit.RaiseParallelism()

	// Tests in virtual time allocate much and keep little, so collections take up to a third of their CPU time. The
	// integration tests measure time and memory, and keep the setting that users have.
	if !testkit.Tagged && !testkit.UnderRace {
		debug.SetGCPercent(400)
	}

	code := m.Run()
	err := shared.stop()
	if code == 0 {
		err = errors.Join(err, findLeaks(options))
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "etcdtest:", err)
		code = max(code, 1)
	}
	return code
}

func findLeaks(options []goleak.Option) error {
	deadline := time.Now().Add(leakTimeout)
	for {
		err := goleak.Find(options...)
		if err == nil || time.Now().After(deadline) {
			return err
		}
	}
}
