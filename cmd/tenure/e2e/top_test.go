//go:build unix

package e2e

import (
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	vt "charm.land/cvt"
	"github.com/charmbracelet/x/ansi"
	"github.com/creack/pty"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/server/v3/embed"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/brokengroups"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// terminal is a terminal that runs a command.
type terminal struct {
	t       *testing.T
	pty     *os.File
	screen  *vt.SafeEmulator
	process *os.Process
	ended   chan error
}

// onTerminal runs a command on a terminal of 80 columns and 24 lines.
func onTerminal(t *testing.T, args ...string) *terminal {
	t.Helper()
	if testing.Short() {
		t.Skip("starts processes")
	}
	command := testkit.Command(os.Args[0], args...)
	command.Env = append(os.Environ(), "TENURE_TEST_AS_COMMAND=1", "TERM=xterm-256color", "GORACE=atexit_sleep_ms=0")
	command.SysProcAttr.Setsid = true
	command.SysProcAttr.Setctty = true
	file, err := pty.StartWithAttrs(command, &pty.Winsize{Rows: 24, Cols: 80}, command.SysProcAttr)
	require.NoError(t, err)
	x := &terminal{
		t: t, pty: file, screen: vt.NewSafeEmulator(80, 24), process: command.Process, ended: make(chan error, 1),
	}
	var copying sync.WaitGroup
	copying.Go(func() { _, _ = io.Copy(x.screen, file) }) // Reading fails when the command has ended.
	copying.Go(func() {                                   // the terminal's responses to queries
		for answer := make([]byte, 256); ; {
			n, err := x.screen.Read(answer)
			if err != nil {
				return
			}
			_, _ = file.Write(answer[:n]) // The command may have exited.
		}
	})
	responses, ok := x.screen.InputPipe().(io.Closer)
	require.True(t, ok)
	go func() { x.ended <- command.Wait() }()
	t.Cleanup(func() {
		_ = command.Process.Kill() // It may have ended.
		_ = responses.Close()      // Unblocks Read. Closing the emulator would be a data race.
		_ = file.Close()
		copying.Wait()
	})
	return x
}

// shows waits until the screen has all of the words.
func (x *terminal) shows(words ...string) {
	x.t.Helper()
	require.Eventually(x.t, func() bool {
		shown := x.text()
		return !slices.ContainsFunc(words, func(word string) bool { return !strings.Contains(shown, word) })
	}, time.Minute, 20*time.Millisecond, "%q", words)
}

// text returns the text on the screen.
func (x *terminal) text() string { return ansi.Strip(x.screen.Render()) }

func (x *terminal) press(keys string) {
	x.t.Helper()
	_, err := x.pty.WriteString(keys)
	require.NoError(x.t, err)
}

// "tenure top" shows changes and responds to keys on a real terminal.
func TestTop_ShowsChangesAndHandlesKeys(t *testing.T) {
	t.Parallel()
	s := see(t)
	x := onTerminal(t, "top", "orders/billing", "--endpoints", s.endpoints)
	x.shows("tenure top", "local/orders/billing", "8 partitions, 4 owned", "PARTITION*", "FAILING", "q quit")
	s.put("/tenure/v1/local/orders/billing/ownership/3", `{"owner_id":"pod-99","reason":"left by pod-3"}`)
	x.shows("unowned -> pod-99: left by pod-3")
	x.press("\t")
	x.shows("MEMBER*", "3ad0f4f2-the-sdks", "━━━")
	x.press("/pod-2\r")
	x.shows("only with pod-2")
	x.press("\r")
	x.shows("only owned by pod-2", "PARTITION*")
	x.press("j\r")
	x.shows("partition 1 is pinned to pod-2: it has the cache", "Its moves since revision ", "pod-2  to balance")
	x.press("\x1b")
	x.shows("PARTITION*")
	x.screen.Resize(120, 40)
	require.NoError(t, pty.Setsize(x.pty, &pty.Winsize{Rows: 40, Cols: 120}))
	require.Eventually(t, func() bool {
		lines := strings.Split(x.text(), "\n")
		return strings.Contains(lines[len(lines)-1], "q quit") && len(lines) == 40
	}, time.Minute, 20*time.Millisecond, "it fills the larger screen")
	x.press("q")
	require.NoError(t, <-x.ended)
}

// If there are several groups, "tenure top" needs to be told which one to show.
func TestTop_ListsSeveralGroupsAndExits(t *testing.T) {
	t.Parallel()
	s := see(t)

	x := onTerminal(t, "top", "--endpoints", s.endpoints)

	require.NoError(t, <-x.ended)
	x.says("local/orders/billing", "To watch one of them: tenure top GROUP")
}

func TestTop_FailsWithoutGroups(t *testing.T) {
	t.Parallel()

	x := onTerminal(t, "top", "--endpoints", see(t).endpoints, "--prefix", "/none")

	require.ErrorContains(t, <-x.ended, "exit status 2")
	x.shows("there are no groups under /none")
}

// On a terminal, "tenure consume" shows the events, and no log lines between them unless something is wrong.
func TestConsume_ShowsOnlyEventsOnTerminal(t *testing.T) {
	t.Parallel()
	folder := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(folder, "a"), []byte("one\ntwo\n"), 0o600))
	x := onTerminal(t, "consume", "--source", "files:"+folder, "--group", "orders/new", "--endpoints", see(t).endpoints)
	x.shows(`"body":"one"`, `"body":"two"`)
	require.NotContains(t, x.text(), " INFO ")
}

// On a terminal, a job prints only the output of its workers. Afterwards, all screens show it as done.
func TestRunJob_TerminalOutput(t *testing.T) {
	t.Parallel()
	endpoints := strings.Join(etcdtest.Start(t).Endpoints(), ",")
	x := onTerminal(t, "run", "--endpoints", endpoints, "--on-exit", "finish", "--group", "invoices/may",
		"--partition-ids", "eu,us,asia", "--", "sh", "-c", `echo "sending $TENURE_WORKER_PARTITION"`)
	x.shows("sending eu", "sending us", "sending asia")
	require.NoError(t, <-x.ended)
	require.NotContains(t, x.text(), " INFO ")
	for _, args := range []string{"group list", "group show invoices/may", "partition list invoices/may", "top"} {
		x := onTerminal(t, append(strings.Fields(args), "--endpoints", endpoints)...)
		x.shows("3 of 3 parts done")
		require.NotContains(t, x.text(), "owned", args)
	}
}

// Names are short on a terminal. Pipes, and the list of members, have the IDs that commands need.
func TestOutput_ShortensPodNamesOnTerminal(t *testing.T) {
	t.Parallel()
	s := see(t)
	const group, pod = "/tenure/v1/local/orders/pods/", "billing-consumer-7d9f8b6c54-"
	for id, name := range []string{"x2k4p", "q8wzt"} {
		s.put(group+"member/"+pod+name, `{"owner_id":"`+pod+name+`"}`)
		s.put(group+"ownership/"+strconv.Itoa(id), `{"owner_id":"`+pod+name+`"}`)
	}
	s.put(group+"ownership/2", `{"owner_id":"2f1c3a90-1111-4222-8333-444455556666","host":"web-3"}`)
	onTerminal(t, "partition", "list", "orders/pods", "--endpoints", s.endpoints).shows(" …x2k4p", "web-3/2f1c")
	onTerminal(t, "member", "list", "orders/pods", "--endpoints", s.endpoints).shows(pod+"x2k4p", "web-3/2f1c")
	require.Contains(t, s.command("partition", "list", "orders/pods").stdout, pod+"x2k4p")
	require.Contains(t, s.command("member", "show", "orders/pods", "web-3/2f1c").stdout, "2f1c3a90-1111-")
	x := onTerminal(t, "top", "orders/pods", "--endpoints", s.endpoints)
	x.shows(" …x2k4p", "web-3/2f1c")
	x.press("\t/q8\r\r")
	x.shows("only owned by …q8wzt", ">1 ")
}

// "tenure top" finds the only group, and exits after a signal.
func TestTop_ExitsOnSignal(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 2)
	r := f.run("--owner-id", "a", "--", "sh", "-c", beater)
	f.awaitBeats(nil)
	x := onTerminal(t, "top", "--endpoints", f.endpoints)
	x.shows("2 partitions, 2 owned", "1 member")
	r.signal(syscall.SIGINT)
	require.NoError(t, r.ended())
	x.shows("member a has stopped")
	x.press("\x03")
	require.NoError(t, <-x.ended)
}

// With --source, commands show the lag: the lines of a file after its checkpoint.
func TestLag_IsShownWithSource(t *testing.T) {
	t.Parallel()
	s := see(t)
	folder := t.TempDir()
	for _, id := range []string{"0", "1", "10", "11", "2", "3", "4", "5"} {
		require.NoError(t, os.WriteFile(filepath.Join(folder, id), []byte(strings.Repeat("line\n", 50)+"half"), 0o600))
	}
	r := s.command("partition", "list", "orders/billing", "--source", "files:"+folder)
	r.require(t, exitOK)
	testkit.RequireGolden(t, "partition-list-lag.txt", r.stdout)
	x := onTerminal(t, "top", "orders/billing", "--endpoints", s.endpoints, "--source", "files:"+folder)
	x.shows("LAG", "42")
	s.command("partition", "list", "orders/billing", "--source", "files:/nowhere").
		require(t, exitUsage, "--source files:/nowhere")
	s.command("partition", "list", "orders/billing", "--source", "kafka").
		require(t, exitUsage, `--source must be eventhubs or files:DIR, not "kafka"`)
}

func TestTop_RequiresTerminal(t *testing.T) {
	t.Parallel()
	command(t, nil, "top").require(t, exitUsage, "needs a terminal", "--watch")
}

// says waits until the screen has all of the texts, which may be wrapped.
func (x *terminal) says(texts ...string) {
	x.t.Helper()
	require.EventuallyWithT(x.t, func(c *assert.CollectT) {
		for _, text := range texts {
			assert.Contains(c, strings.Join(strings.Fields(x.text()), " "), text)
		}
	}, time.Minute, 20*time.Millisecond)
}

// At 80 columns, "tenure top", the lists and the doctor name the cause of each problem and the next step. They all also
// report when etcd is out of space.
func TestCommands_ReportCauseAndRemedy(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()
	etcd := etcdtest.Start(t, func(cfg *embed.Config) { cfg.QuotaBackendBytes = 512 << 10 })
	brokengroups.Put(t, etcd.Client(t))
	endpoints := strings.Join(etcd.Endpoints(), ",")
	doctor := strings.Join(strings.Fields(command(t, nil, "doctor", "--endpoints", endpoints).stdout), " ")
	for _, broken := range brokengroups.All() {
		require.Contains(t, doctor, broken.Cause)
		require.Contains(t, doctor, broken.Next)
		for _, args := range []string{"partition list", "group show", "top"} {
			x := onTerminal(t, append(strings.Fields(args), broken.Group, "--endpoints", endpoints)...)
			x.says(broken.Cause, broken.Next)
		}
	}
	etcd.FillUp(t)
	const cause, next = "etcd is out of space (NOSPACE alarm) and accepts no writes", "etcdctl compact "
	group := brokengroups.All()[0].Group
	for _, args := range [][]string{{"group", "list"}, {"top"}, {"partition", "list", group}, {"top", group}} {
		onTerminal(t, append(args, "--endpoints", endpoints)...).says(cause, next)
	}
	r := command(t, nil, "partition", "list", group, "--endpoints", endpoints)
	require.NotContains(t, r.stderr, "WARN", "the finding is enough")
	r = command(t, nil, "doctor", "--endpoints", endpoints)
	require.Contains(t, r.stdout, cause)
	require.Regexp(t, `etcdctl compact \d+`, r.stdout)
	require.NotRegexp(t, "(?m)^OK .*local/", r.stdout)
}
