package e2e

import (
	"bufio"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/gofrs/flock"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/testkit"
)

// The command reports all mistakes together.
func TestConsume_RejectsConflictingFlags(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	for name, test := range map[string]struct {
		args []string
		want string
	}{
		"a flag of another source": {
			[]string{"--source", "files:" + dir, "--group", "orders/billing", "--connection-string-file", "f"},
			"--connection-string-file is only for --source eventhubs",
		},
		"a start for files": {
			[]string{"--source", "files:" + dir, "--group", "orders/billing", "--from", "latest"},
			"invalid settings:\n  --from latest is only for --source eventhubs; files start at their first line",
		},
		"values": {
			[]string{
				"--source", "files:", "--group", "a/b/c/d", "--from", "sequence:-1", "--weight", "0", "--capacity", "-1",
				"--grace", "1500ms", "--drain-timeout", "0s", "--program-version", strings.Repeat("x", 257),
				"--balance-by", "size",
			},
			strings.Join([]string{
				"invalid settings:",
				`--group must be topic/group or namespace/topic/group, such as orders/billing, not "a/b/c/d"`,
				"--weight must be at least 1, not 0",
				"--capacity must be at least 1, or 0 for no limit, not -1",
				"--grace must be whole seconds, such as 30s, not 1.5s",
				"--grace needs an --owner-id that is the same after a restart",
				`--program-version must be UTF-8 of at most 256 bytes, not "` + strings.Repeat("x", 40) + `"`,
				"--drain-timeout must be above 0, not 0s",
				"--from: sequence:-1 is before any event: the number must be 0 or more",
				`--balance-by must be load or count, not "size"`,
			}, "\n  "),
		},
		"a folder alone": {
			[]string{"--source", dir, "--group", "orders/billing"},
			`--source must be eventhubs or files:DIR, not "` + dir + `"` +
				"\n  The command cannot read other streams. Use their own tools.",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := command(t, nil, append([]string{"consume"}, test.args...)...)
			r.require(t, exitUsage)
			require.Equal(t, "tenure: "+test.want+"\n", r.stderr)
		})
	}
}

func TestConsume_RejectsUnreadableDirectory(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file := filepath.Join(dir, "file")
	require.NoError(t, os.WriteFile(file, nil, 0o600))
	for path, words := range map[string]string{
		file:                         "not a directory",
		filepath.Join(dir, "orders"): "no such file or directory",
	} {
		command(t, nil, "consume", "--dev", "--source", "files:"+path, "--group", "orders/billing").
			require(t, exitUsage, "--source files:"+path, words, "Give a directory that this user can read")
	}
	// The folder is valid, so the next problem is reported.
	command(t, nil, "consume", "--source", "files:"+dir, "--group", "orders/billing").
		require(t, exitUsage, "no etcd endpoints")
}

// A new user needs only --dev and a folder. The next process does not print the same lines again, and SIGTERM is
// success.
func TestConsume_FilesWithDev(t *testing.T) {
	t.Parallel()
	dev, dir := testkit.DevDir(t), t.TempDir()
	write := func(name, text string) {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	write("a", "one\r\n\xff\nthree")
	consumed := func(lines int) (printed []string) {
		process := testkit.Command(os.Args[0], "consume", "--dev", "--dev-dir", dev, "--dev-linger", "0s",
			"--source", "files:"+dir, "--group", "orders/billing")
		process.Env = append(os.Environ(), "TENURE_TEST_AS_COMMAND=1")
		process.Stderr = os.Stderr
		stdout, err := process.StdoutPipe()
		require.NoError(t, err)
		require.NoError(t, process.Start())
		reader := bufio.NewReader(stdout)
		for range lines {
			line, err := reader.ReadString('\n')
			require.NoError(t, err)
			printed = append(printed, line)
		}
		require.NoError(t, process.Process.Signal(syscall.SIGTERM))
		rest, err := reader.ReadString('\n')
		require.Error(t, err, "it printed more: %s", rest)
		require.NoError(t, process.Wait())
		return printed
	}
	require.Equal(t, []string{
		`{"partition":"a","sequence_number":0,"offset":"5","body":"one"}` + "\n",
		`{"partition":"a","sequence_number":1,"offset":"7","body_base64":"/w=="}` + "\n",
	}, consumed(2))
	write("a", "one\r\n\xff\nthree\n")
	require.Equal(t, []string{`{"partition":"a","sequence_number":2,"offset":"13","body":"three"}` + "\n"}, consumed(1))
}

// The --dev etcd outlives the command. It must not keep the command's inherited descriptors open, such as a pipe.
func TestDev_EtcdInheritsNoDescriptors(t *testing.T) {
	t.Parallel()
	dir := testkit.DevDir(t)
	reader, writer, err := os.Pipe()
	require.NoError(t, err)
	process := testkit.Command(os.Args[0], "group", "list", "--dev", "--dev-dir", dir, "--dev-linger", "3s")
	process.Env = append(os.Environ(), "TENURE_TEST_AS_COMMAND=1")
	process.ExtraFiles = []*os.File{writer}
	require.NoError(t, process.Run())
	require.NoError(t, writer.Close())
	_, err = reader.Read(make([]byte, 1))
	require.ErrorIs(t, err, io.EOF)
	server := flock.New(filepath.Join(dir, "server"))
	ended, err := server.TryLock()
	require.NoError(t, err)
	require.NoError(t, server.Unlock())
	require.False(t, ended, "etcd still runs")
}

// The command does not join a group in which the records show another program, and writes nothing.
func TestConsume_RejectsGroupOfOtherProgram(t *testing.T) {
	t.Parallel()
	s := see(t)
	dir := folderWith(t, map[string]string{"a": "one\n"})
	for name, other := range map[string]struct{ key, value, kind string }{
		// Only "command" counts: a program's file may have any name.
		"member":    {"member/x", `{"owner_id":"x","program":"tenure"}`, "member"},
		"leaving":   {"member/x", `{"owner_id":"x","leaving":true}`, "member"},
		"away":      {"grace/x", `{"seconds":40}`, "away within its grace"},
		"processor": {"ownership/b", `{"owner_id":"x","processor":true}`, "SDK client"},
		"owner":     {"ownership/b", `{"owner_id":"x"}`, "owns partitions"},
	} {
		prefix := "/tenure/v1/local/others/" + name + "/"
		s.put(prefix+other.key, other.value)
		r := s.start("consume", "--source", "files:"+dir, "--group", "others/"+name)
		_, err := r.stdout.ReadByte()
		require.ErrorIs(t, err, io.EOF, "%s: it has printed an event", name)
		require.EqualError(t, r.ended(), "exit status 2")
		for _, words := range []string{"other programs consume", "x (" + other.kind + ")", "tenure peek", "--share-group"} {
			require.Contains(t, r.stderr.String(), words)
		}
		found, err := s.client.Get(t.Context(), prefix, clientv3.WithPrefix())
		require.NoError(t, err)
		require.Len(t, found.Kvs, 1, name)
	}
}

func TestConsume_RejectsGroupOfStoppedProgram(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes several seconds.
	t.Parallel()
	f := newFleet(t, 1)
	consume := "consume --group orders/billing --exit-at-end --source files:" +
		folderWith(t, map[string]string{"0": "one\n"})

	// A fleet runs, and is scaled to zero before its first checkpoint.
	worker := f.run("--", "sleep", "600")
	worker.logged("joined the group", 1)
	worker.signal(syscall.SIGTERM)
	require.NoError(t, worker.ended())

	// An operator who wants to see what is waiting does not take it.
	refused := f.operate(consume)
	refused.require(t, exitUsage, "other programs have consumed", "(stopped)", "tenure peek", "--share-group")
	require.Empty(t, refused.stdout)

	// With the flag, the command takes the event. The fleet stays protected afterwards.
	require.Contains(t, f.operate(consume+" --share-group").stdout, `"body":"one"`)
	f.operate(consume).require(t, exitUsage, "other programs have consumed")

	// The mark is in no export, and ends with the group. The command's own runs leave none.
	require.NotContains(t, f.operate("checkpoint export orders/billing").stdout, "program")
	f.operate("group delete local/orders/billing").require(t, exitOK)
	f.operate(consume).require(t, exitOK)
	f.operate(consume).require(t, exitOK)
}

func TestConsume_RejectsImportedGroup(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes several seconds.
	t.Parallel()
	f := newFleet(t, 1)
	folder := folderWith(t, map[string]string{"0": "one\n"})
	consume := "consume --group orders/billing --exit-at-end --source files:" + folder
	backup := filepath.Join(t.TempDir(), "backup.jsonl")

	// The group is restored from a backup, and an event is waiting for its fleet.
	f.operate(consume).require(t, exitOK)
	f.operate("checkpoint export orders/billing "+backup).require(t, exitOK)
	f.operate("group delete local/orders/billing").require(t, exitOK)
	f.operate("checkpoint import local/orders/billing "+backup).require(t, exitOK)
	require.NoError(t, os.WriteFile(filepath.Join(folder, "0"), []byte("one\ntwo\n"), 0o600))

	// An operator who wants to see that event does not take it.
	refused := f.operate(consume)
	refused.require(t, exitUsage, "were imported", "--share-group", "tenure peek")
	require.Empty(t, refused.stdout)

	// If the fleet is the command itself, it needs the flag only once.
	shared := f.operate(consume + " --share-group")
	shared.require(t, exitOK)
	require.Contains(t, shared.stdout, `"body":"two"`)
	f.operate(consume).require(t, exitOK)

	// That holds even if the run with the flag finds nothing to read.
	atEnd := filepath.Join(t.TempDir(), "end.jsonl")
	f.operate("checkpoint export orders/billing "+atEnd).require(t, exitOK)
	f.operate("group delete local/orders/billing").require(t, exitOK)
	f.operate("checkpoint import local/orders/billing "+atEnd).require(t, exitOK)
	f.operate(consume+" --share-group").require(t, exitOK)
	f.operate(consume).require(t, exitOK)

	// An import into a group that it has used needs none.
	f.operate("checkpoint import local/orders/billing --allow-rewind "+backup).require(t, exitOK)
	require.Contains(t, f.operate(consume).stdout, `"body":"two"`)
}

func (s *seen) start(args ...string) *runner {
	s.t.Helper()
	return (&fleet{t: s.t, endpoints: s.endpoints}).start(args...)
}

// Processes of the command do not count as other programs, even in their grace. When another program joins, those
// without --share-group leave.
func TestConsume_LeavesWhenOtherProgramJoins(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 1)
	dir := folderWith(t, map[string]string{"0": "one\n"})
	consume := func(args ...string) *runner {
		r := f.start(append([]string{"consume", "--source", "files:" + dir, "--group", "orders/billing"}, args...)...)
		r.logged("joined the group", 1)
		return r
	}
	away := consume("--owner-id", "away", "--grace", "600s")
	away.says(`{"partition":"0","sequence_number":0,"offset":"4","body":"one"}`)
	away.signal(syscall.SIGTERM)
	require.NoError(t, away.ended())
	sharing, plain := consume("--share-group"), consume()

	f.run("--owner-id", "worker", "--", "sleep", "600")
	plain.logged("left group", 1)
	require.EqualError(t, plain.ended(), "exit status 2")
	require.Contains(t, plain.stderr.String(), "other programs have joined it: worker (member)\n")
	late := consume("--share-group")
	for _, r := range []*runner{sharing, late} {
		r.signal(syscall.SIGTERM)
		require.NoError(t, r.ended())
	}
}
