// Package runbook runs the commands of the pages in docs/, as they are printed there.
//
// It is for Tenure's own tests, and is not a supported API.
package runbook

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/build"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// Commands returns the shell blocks in a section of a page. name is relative to docs/.
func Commands(tb testing.TB, name, heading string) (blocks []string) {
	tb.Helper()

	root, err := build.Root()
	require.NoError(tb, err)
	page, err := os.ReadFile(filepath.Join(root, "docs", name))
	require.NoError(tb, err)

	_, section, _ := strings.Cut(string(page), "\n## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")

	for _, block := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(section, -1) {
		blocks = append(blocks, block[1])
	}

	return blocks
}

// Steps are the commands under "The steps" in a runbook for etcd. They share a working directory.
type Steps struct {
	// Variables are added to the environment of every command, such as etcdctl's credentials.
	Variables []string

	tb       testing.TB
	blocks   []string
	dir      string
	tools    string // the directory of etcdctl and etcdutl
	restores int
}

// Read returns the steps of a page in docs/runbooks, and builds etcd's tools.
func Read(tb testing.TB, name string) *Steps {
	tb.Helper()
	s := &Steps{tb: tb, blocks: Commands(tb, "runbooks/"+name, "The steps"), dir: tb.TempDir()}

	for _, name := range []string{"etcdctl", "etcdutl"} {
		tool, err := build.Program(name, "integration/servers/etcdutl", "go.etcd.io/etcd/"+name+"/v3")
		require.NoError(tb, err)
		s.tools = filepath.Dir(tool)
	}

	return s
}

// Section returns the commands under another heading of a page in docs/runbooks, with the same working directory.
func (s *Steps) Section(name, heading string) *Steps {
	s.tb.Helper()

	section := *s
	section.blocks = Commands(s.tb, "runbooks/"+name, heading)

	return &section
}

// Path returns the path of a file in the working directory.
func (s *Steps) Path(name string) string { return filepath.Join(s.dir, name) }

// Install makes a program available to the commands.
func (s *Steps) Install(name, program string) {
	s.tb.Helper()
	require.NoError(s.tb, os.Symlink(program, s.Path(name)))
}

// InstallEtcd builds the etcd server, and makes it available to the commands.
func (s *Steps) InstallEtcd() {
	s.tb.Helper()

	server, err := build.Program("etcd", ".", "go.etcd.io/etcd/server/v3")
	require.NoError(s.tb, err)
	s.Install("etcd", server)
}

// Run runs the nth shell block, counting from 1, with these environment variables.
func (s *Steps) Run(n int, variables ...string) {
	s.tb.Helper()

	shell := testkit.Command("sh", "-euc", s.blocks[n-1])
	shell.Dir = s.dir
	shell.Env = []string{
		"PATH=" + s.dir + ":" + s.tools + ":" + os.Getenv("PATH"),
		"ETCDCTL_DIAL_TIMEOUT=1m", "ETCDCTL_COMMAND_TIMEOUT=1m",
	}
	shell.Env = slices.Concat(shell.Env, s.Variables, variables)

	output, err := shell.CombinedOutput()
	require.NoError(s.tb, err, "block %d: %s", n, output)
}

// CopySurvivor takes the database in a stopped node's data directory as the snapshot for [Steps.Restore], as the
// runbook for a lost quorum describes.
func (s *Steps) CopySurvivor(dir string) {
	s.tb.Helper()

	s.Section("etcd-quorum-lost.md", "The steps").Run(1, "SURVIVOR_DATA_DIR="+dir)
	s.Variables = append(s.Variables, "FROM_SURVIVOR=1")
}

// KeepToken makes [Steps.Restore] use the nodes' own --initial-cluster-token, against the runbook. The restored cluster
// then has the ID that they would form.
func (s *Steps) KeepToken() {
	s.tb.Helper()

	flag := regexp.MustCompile(`--initial-cluster-token ".*"`)
	require.Regexp(s.tb, flag, s.blocks[2])
	s.blocks[2] = flag.ReplaceAllLiteralString(s.blocks[2], `--initial-cluster-token "$ETCD_INITIAL_CLUSTER_TOKEN"`)
}

// Restore runs steps 2 to 4 of a runbook that restores etcd, whose nodes must be stopped. It restores and starts only
// the first n of them, with the given options. ttl is the longest TTL in use.
func (s *Steps) Restore(etcd *etcdtest.Processes, n int, ttl time.Duration, options ...etcdtest.Option) {
	s.tb.Helper()
	require.Len(s.tb, s.blocks, 4)

	s.Run(2, fmt.Sprint("LONGEST_TTL=", ttl.Seconds()))

	s.restores++
	for i := range n {
		etcd.Wipe(i, options...)
		s.Run(3, append(etcd.Variables(i), fmt.Sprint("RESTORES=", s.restores))...)
	}

	etcd.RestartFirst(n)
	s.Run(4, "ETCDCTL_ENDPOINTS="+etcd.Endpoints()[0])
}
