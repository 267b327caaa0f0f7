package leaserpc

import (
	"context"
	"testing"
	"time"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// These tests are inside the package, and cannot use testkit/harness, which imports it. Tests that need a keeper are in
// package lease.

func TestMain(m *testing.M) { etcdtest.Main(m) }

const (
	// testTimeout ends a wait that hangs.
	testTimeout = 30 * time.Second

	testKey = "key"
)

// testContext returns a context that is canceled after testTimeout.
func testContext(t *testing.T) context.Context {
	t.Helper()

	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	t.Cleanup(cancel)
	return ctx
}
