package upgrade

import (
	"bytes"
	"context"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// patience only ends a test that hangs.
const patience = 90 * time.Second

// prefix is the default prefix of all keys. It is spelled out, because a change of it must fail the tests.
const prefix = "/tenure/v1/"

// cluster is an etcd that belongs to one test.
type cluster struct {
	t        *testing.T
	etcd     *clientv3.Client
	endpoint string
}

func newCluster(t *testing.T) *cluster {
	t.Helper()
	if testing.Short() {
		t.Skip("the test drives other processes")
	}

	server := etcdtest.Start(t)
	return &cluster{t: t, etcd: server.Client(t), endpoint: server.Node(0).Address()}
}

// environment returns the whole environment of a child process, which inherits nothing from the machine.
func (c *cluster) environment() []string {
	// A busy machine must not cost a member its lease.
	return []string{"TENURE_ENDPOINTS=" + c.endpoint, "TENURE_TTL=120s"}
}

// tenure runs a version's command, which must succeed, and returns its standard output.
func (c *cluster) tenure(v *version, args ...string) string {
	c.t.Helper()

	stdout, stderr, err := c.tryTenure(v, "", args...)
	require.NoError(c.t, err, "%s: tenure %s\n%s", v.name, strings.Join(args, " "), stderr)

	return stdout
}

// tryTenure runs a version's command with a standard input.
func (c *cluster) tryTenure(v *version, stdin string, args ...string) (stdout, stderr string, _ error) {
	c.t.Helper()
	binary := v.command(c.t)

	ctx, cancel := context.WithTimeout(c.t.Context(), patience)
	defer cancel()

	var out, problems bytes.Buffer
	command := testkit.CommandContext(ctx, binary, args...)
	command.Env = c.environment()
	command.Stdin = strings.NewReader(stdin)
	command.Stdout = &out
	command.Stderr = &problems
	err := command.Run()

	return out.String(), problems.String(), err
}

// requireNothingCorrupt runs a version's doctor.
func (c *cluster) requireNothingCorrupt(v *version) {
	c.t.Helper()

	// Doctor fails for other findings too, such as a group without members or a slow etcd.
	stdout, stderr, _ := c.tryTenure(v, "", "doctor", "-o", "json")

	var findings []struct{ About, What string }
	require.NoError(c.t, json.Unmarshal([]byte(stdout), &findings), stderr)
	require.NotEmpty(c.t, findings)

	for _, finding := range findings {
		require.NotRegexp(c.t, `(?i)corrupt|cannot be (read|decoded)`, finding.What, "%s: %s", v.name, finding.About)
	}

	// Unlike the text of a finding, this count is stable.
	var groups []struct {
		Group   string
		Corrupt int
	}
	require.NoError(c.t, json.Unmarshal([]byte(c.tenure(v, "group", "list", "-o", "json")), &groups))
	require.NotEmpty(c.t, groups)

	for _, group := range groups {
		require.Zero(c.t, group.Corrupt, "%s finds corrupt records in %s", v.name, group.Group)
	}
}
