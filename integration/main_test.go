package integration_test

import (
	"fmt"
	"os"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/tenure-go/tenure/integration/internal/build"
	"github.com/tenure-go/tenure/integration/internal/member"
	"github.com/tenure-go/tenure/integration/internal/tenurebin"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

func TestMain(m *testing.M) {
	member.Run() // if a test started this process as a member
	if failing := os.Getenv(keysEnv); failing != "" {
		if err := runKeyConsumer(failing); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	// azeventhubs/v2 v2.0.2 does not stop the token renewal of a client's management link when the client is closed.
	status := etcdtest.Run(m, goleak.IgnoreTopFunction("github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2/"+
		"internal.(*Namespace).startNegotiateClaimRenewer.func3"))
	os.Exit(status)
}

// skipIfShort skips a test whose subject runs in other processes. What remains with -short runs in this process, where
// the race detector can watch it.
func skipIfShort(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Skip("starts processes")
	}
}

// tenureBinary returns the path of the tenure command, built from this tree.
func tenureBinary(t *testing.T) string {
	t.Helper()
	return tenurebin.Path(t)
}

// memberBinary returns the path of a program that runs members of a group and etcd nodes. By default that is the test
// binary. With -tags integration it is built separately, without the race detector, so that time limits are
// meaningful.
func memberBinary(t *testing.T) string {
	t.Helper()
	skipIfShort(t)
	if !testkit.Integration {
		path, err := os.Executable()
		require.NoError(t, err)
		return path
	}
	return binaryOf(t, buildMember)
}

var buildMember = sync.OnceValues(func() (string, error) {
	var edits []build.Edit
	if canSlowDisks() {
		edits = slowDiskEdits()
	}
	return build.Command("integration/internal/member/testprocess", edits...)
})

func binaryOf(t *testing.T, build func() (string, error)) string {
	t.Helper()
	skipIfShort(t)
	path, err := build()
	require.NoError(t, err)
	return path
}
