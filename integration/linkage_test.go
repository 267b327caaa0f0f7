package integration_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
)

// The top level has these folders, each with the code that its name promises.
func TestLayout_TopLevelDirectories(t *testing.T) {
	t.Parallel()
	for folder, has := range map[string]string{
		".":          "type Ownership struct",
		"lease":      "func NewKeeper(",
		"etcdstore":  "func (s *Store) Claim(",
		"balancer":   "func (m *Member) Run(",
		"consumer":   "func Each[",
		"cmd/tenure": "func main()",
	} {
		require.True(t, sourceHas(t, folder, has), "%s has no %s", folder, has)
	}
	// etcdstore itself contains the claim, which compares the record's ModRevision and attaches the lease.
	require.True(t, sourceHas(t, "etcdstore", "clientv3.WithLease(", `clientv3.Compare(clientv3.ModRevision(`))
}

// sourceHas reports whether a file in a directory of the module contains all these texts.
func sourceHas(t *testing.T, folder string, texts ...string) bool {
	t.Helper()
	files, err := filepath.Glob(filepath.Join("..", folder, "*.go"))
	require.NoError(t, err)
	return slices.ContainsFunc(files, func(file string) bool {
		source, err := os.ReadFile(file)
		require.NoError(t, err)
		return !slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(string(source), text) })
	})
}

// Programs that import the libraries link etcd's client, but not the embedded server or the dependencies of the command
// and the tests.
func TestLinkage_LibrariesExcludeEtcdServer(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It runs the go command many times.
	t.Parallel()
	const module = "github.com/tenure-go/tenure"
	deps := func(packages ...string) []string {
		args := append([]string{"list", "-deps"}, packages...)
		out, err := testkit.CommandContext(t.Context(), "go", args...).Output()
		require.NoError(t, err)
		return strings.Fields(string(out))
	}
	unwanted := func(deps []string) (found []string) {
		for _, dep := range deps {
			for _, tree := range []string{
				"go.etcd.io/etcd/server", "go.etcd.io/bbolt", "go.etcd.io/raft", "github.com/spf13/cobra", "testing",
				"github.com/stretchr/testify", module + "/cmd", module + "/integration",
			} {
				if strings.HasPrefix(dep+"/", tree+"/") {
					found = append(found, dep)
				}
			}
		}
		return found
	}

	libraries := []string{
		module + "/lease", module + "/etcdstore", module + "/etcdstore/sdkadapter", module + "/etcdstore/etcdenv",
		module + "/balancer", module + "/balancer/internal/plan", module + "/consumer/eventhubs", module + "/balancer/health",
	}
	found := deps(libraries...)
	require.Subset(t, found, append(libraries, "go.etcd.io/etcd/client/v3"))
	require.Empty(t, unwanted(found))

	require.NotContains(t, deps(module+"/lease", module+"/etcdstore", module+"/balancer"),
		"github.com/Azure/azure-sdk-for-go/sdk/azcore")
	small := deps(module+"/lease", module+"/etcdstore", module+"/etcdstore/etcdenv")
	require.NotContains(t, small, module+"/balancer")
	require.NotContains(t, small, "github.com/prometheus/client_golang/prometheus/promhttp")
	for _, dep := range deps(module + "/consumer/exactlyonce") { // with packages consumer and job
		require.NotContains(t, dep, "github.com/Azure/", "a program for Postgres links nothing of Azure")
	}
	for _, dep := range deps(module + "/balancer/internal/plan") {
		if dep != module+"/balancer/internal/plan" {
			require.NotContains(t, dep, ".", "package plan imports only the standard library")
		}
	}

	// The command links the server, which shows that unwanted finds it.
	require.Contains(t, unwanted(deps(module+"/cmd/tenure")), "go.etcd.io/etcd/server/v3/embed")
}

// A test links the server only if it imports package tenuretest, and never links this repository's own test tools.
func TestLinkage_OnlyTenuretestLinksEtcdServer(t *testing.T) {
	t.Parallel()

	// List what each package outside the command, the examples and the tests depends on.
	const module = "github.com/tenure-go/tenure"
	out, err := testkit.CommandContext(t.Context(), "go", "list", "-f", "{{.ImportPath}} {{.Deps}}",
		"..", "../lease/...", "../etcdstore/...", "../balancer/...", "../consumer/...", "../internal/...").Output()
	require.NoError(t, err)

	var withServer []string
	for line := range strings.Lines(string(out)) {
		name, deps, _ := strings.Cut(line, " ")
		require.NotContains(t, deps, module+"/integration", name)
		require.NotContains(t, deps, "github.com/stretchr/testify", name)
		if strings.Contains(deps, "go.etcd.io/etcd/server") {
			withServer = append(withServer, name)
		}
	}

	require.Equal(t, []string{module + "/consumer/tenuretest"}, withServer)
}

// What only operators do with a group is not in a member's program.
func TestLinkage_MembersExcludeAdmin(t *testing.T) {
	t.Parallel()
	const admin = "github.com/tenure-go/tenure/internal/groups/admin"
	deps := func(packages ...string) string {
		args := append([]string{"list", "-deps"}, packages...)
		out, err := testkit.CommandContext(t.Context(), "go", args...).Output()
		require.NoError(t, err)
		return string(out)
	}

	require.NotContains(t, deps("../balancer/...", "../consumer/..."), admin)

	// The command links it, which shows that the path is right.
	require.Contains(t, deps("../cmd/tenure"), admin+"\n")
}

func TestLinkage_CommandExcludesPostgresAndTestTools(t *testing.T) {
	t.Parallel()
	out, err := testkit.CommandContext(t.Context(), "go", "list", "-deps", "../cmd/tenure").Output()
	require.NoError(t, err)
	require.Contains(t, string(out), "/sdk/storage/azblob/container\n")
	for _, unwanted := range []string{"github.com/jackc/pgx", "github.com/stretchr/testify"} {
		require.NotContains(t, string(out), unwanted, "see: go mod why -m")
	}
}
