//go:build integration

// Package eventhubs_test runs consumers, the command and the example programs on the simulated hub and a real etcd.
package eventhubs_test

import (
	"fmt"
	"os"
	"testing"

	"go.uber.org/goleak"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit/child"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// awaitTimeout is the default timeout of a wait.
const awaitTimeout = child.Timeout

func TestMain(m *testing.M) {
	if failing := os.Getenv(keysEnv); failing != "" {
		exitWith(runKeyConsumer(failing))
	}
	if os.Getenv(processorEnv) != "" {
		exitWith(runReportingProcessor())
	}
	os.Exit(etcdtest.Run(m, goleak.IgnoreTopFunction(hubsim.LeakedBySDK)))
}

// exitWith ends a test binary that has acted as a user's program.
func exitWith(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}
