//go:build integration

package gateway

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/internal/tenurebin"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/child"
)

// The programs of docs/first-consumer.md, started with its commands, continue at each other's checkpoints.
func TestFirstConsumer_ProgramsHandleAllEvents(t *testing.T) {
	t.Parallel()
	page := readTutorial(t)
	page.install()
	hub := hubsim.Start(t, hubsim.Options{Partitions: 2, Events: 4})

	// Python handles the events from before its start. A partition's second event follows the first one's checkpoint.
	printed := page.runUntil(hub, "Python", "partition 0 event 1", "partition 1 event 1")
	require.Subset(t, printed, []string{"partition 0 event 0", "partition 1 event 0"})

	// JavaScript continues at Python's checkpoints. It may repeat the event that Ctrl-C has interrupted.
	hub.Append("", 4)
	printed = page.runUntil(hub, "JavaScript", "partition 0 event 3", "partition 1 event 3")
	require.Subset(t, printed, []string{"partition 0 event 2", "partition 1 event 2"})
	require.NotContains(t, printed, "partition 0 event 0")

	// Python continues at JavaScript's.
	hub.Append("", 2)
	printed = page.runUntil(hub, "Python", "partition 0 event 4", "partition 1 event 4")
	require.NotContains(t, printed, "partition 0 event 2")
}

// The page's programs are tested with pinned versions, so it must install the same packages.
func TestFirstConsumer_InstallsTestedPackages(t *testing.T) {
	t.Parallel()
	page := readTutorial(t)

	requirements, err := os.ReadFile("testdata/python/requirements.txt")
	require.NoError(t, err)
	for name := range strings.FieldsSeq(page.find("Python", `(?m)^pip install (.*)$`)) {
		require.Contains(t, string(requirements), "\n"+name+"==")
	}

	manifest, err := os.ReadFile("testdata/javascript/package.json")
	require.NoError(t, err)
	for name := range strings.FieldsSeq(page.find("JavaScript", `(?m)^npm install (.*)$`)) {
		require.Contains(t, string(manifest), `"`+name+`":`)
	}
}

// tutorial is docs/first-consumer.md, and the folder of a user who follows it.
type tutorial struct {
	t      *testing.T
	text   string
	folder string
	devDir string
}

func readTutorial(t *testing.T) tutorial {
	t.Helper()
	text, err := os.ReadFile("../../docs/first-consumer.md")
	require.NoError(t, err)

	return tutorial{t: t, text: string(text), folder: t.TempDir(), devDir: testkit.DevDir(t)}
}

// find returns what an expression captures at its first match after a heading.
func (p tutorial) find(heading, expression string) string {
	p.t.Helper()
	_, section, _ := strings.Cut(p.text, "\n## "+heading+"\n")
	match := regexp.MustCompile(expression).FindStringSubmatch(section)
	require.NotNil(p.t, match, "the section %s has no match of %s", heading, expression)

	return match[1]
}

// install creates the page's JavaScript project, with the pinned packages.
func (p tutorial) install() {
	p.t.Helper()
	javascript.command(p.t)

	create := testkit.Command("sh", "-c", p.find("JavaScript", `(?m)^(npm init .*)$`))
	create.Dir = p.folder
	out, err := create.CombinedOutput()
	require.NoError(p.t, err, "%s", out)

	modules, err := filepath.Abs("testdata/javascript/node_modules")
	require.NoError(p.t, err)
	require.NoError(p.t, os.Symlink(modules, filepath.Join(p.folder, "node_modules")))
}

// runUntil saves and starts the program of a section, and presses Ctrl-C once it has printed all of the wanted lines.
// It returns the lines that it has printed.
func (p tutorial) runUntil(hub *hubsim.Server, heading string, wanted ...string) []string {
	p.t.Helper()
	file := filepath.Join(p.folder, p.find(heading, "Save this as `(.*?)`"))
	require.NoError(p.t, os.WriteFile(file, []byte(p.find(heading, "(?s)```(?:python|js)\n(.*?)```")), 0o600))

	// This activates the virtual environment.
	path := filepath.Dir(python.command(p.t)[0]) + string(os.PathListSeparator) + os.Getenv("PATH")

	cmd := testkit.Command(tenurebin.Path(p.t), strings.Fields(p.find(heading, `(?m)^tenure (serve .*)$`))...)
	cmd.Dir = p.folder
	cmd.Stderr = p.t.Output()
	cmd.Env = append(os.Environ(), "PATH="+path, "EVENTHUB_CONNECTION_STRING="+hub.HubConnectionString(),
		"TENURE_DEV_DIR="+p.devDir, "TENURE_DEV_LINGER=0s")
	stdout, err := cmd.StdoutPipe()
	require.NoError(p.t, err)

	var printed []string
	complete := make(chan struct{})
	process, err := child.Start(heading, cmd, child.Stream{From: stdout, Line: func(line []byte) {
		printed = append(printed, string(line))
		if i := slices.Index(wanted, string(line)); i >= 0 {
			if wanted = slices.Delete(wanted, i, i+1); len(wanted) == 0 {
				close(complete)
			}
		}
	}})
	require.NoError(p.t, err)
	defer process.Kill()

	select {
	case <-complete:
	case <-process.Exited():
		require.FailNow(p.t, "the command has exited", "it has printed %q", printed)
	case <-time.After(awaitTimeout):
		require.FailNow(p.t, "the program does not print all events")
	}

	require.NoError(p.t, process.Signal(syscall.SIGINT))
	require.Zero(p.t, process.Wait(), "exit status")

	return printed
}
