package integration_test

import (
	"os"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/tenure-go/tenure/integration/internal/build"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/internal/member"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

func TestMain(m *testing.M) {
	member.Run() // if a test started this process as a member
	os.Exit(etcdtest.Run(m, goleak.IgnoreTopFunction(hubsim.LeakedBySDK)))
}

// memberBinary returns the path of a program that runs members of a group and etcd nodes. By default that is the test
// binary. With -tags integration it is built separately, without the race detector, so that time limits are
// meaningful.
func memberBinary(t *testing.T) string {
	t.Helper()
	testkit.SkipIfShort(t)
	if !testkit.Integration(t) {
		path, err := os.Executable()
		require.NoError(t, err)
		return path
	}
	return build.Require(t, buildMember)
}

var buildMember = sync.OnceValues(func() (string, error) {
	var edits []build.Edit
	if canSlowDisks() {
		edits = slowDiskEdits()
	}
	return build.Command("integration/internal/member/testprocess", edits...)
})
