//go:build integration

package integration_test

import (
	"testing"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit"
)

// Two consumers start with --dev and the same folder, and share the partitions without any other setup.
func TestConsume_SharesDevEtcd(t *testing.T) {
	t.Parallel()
	folder := testkit.DevDir(t)
	stream := hub{hubsim.Start(t, hubsim.Options{Partitions: 4, AppendRate: 200})}
	f := newFleet(t, stream, nil, "--dev", "--dev-dir", folder, "--dev-linger", "1s")
	f.start("a")
	f.awaitShared("a")
	f.start("b")
	f.awaitShared("a", "b")
	f.awaitCaughtUp()
	f.leave("a", "b")
	f.requireGuarantees()
}
