// Package e2e tests the command by running whole command lines, in this process or as processes. Most use a real etcd.
package e2e

import (
	"bytes"
	"encoding/json"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cli/rootcmd"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/record"
)

// Exit statuses that the help text lists.
const (
	exitOK         = 0
	exitFailure    = 1
	exitUsage      = 2
	exitEtcd       = 3
	exitEventHubs  = 4
	exitNoExec     = 126
	exitNotFound   = 127
	exitBySignal   = 128
	exitBrokenPipe = 141
)

// duplicateWindow is how long after the first signal the command ignores another one.
const duplicateWindow = 300 * time.Millisecond

// The test binary is also the command, for tests that start processes.
func TestMain(m *testing.M) {
	// The command starts these without our environment. The demo's members run "consume".
	helper := len(os.Args) > 1 && slices.Contains([]string{cli.DevEtcdName, cli.GuardName, "consume"}, os.Args[1])
	if helper || os.Getenv("TENURE_TEST_AS_COMMAND") != "" {
		rootcmd.Main()
	}
	etcdtest.Main(m)
}

const connectionString = "Endpoint=sb://localhost:1;SharedAccessKeyName=n;SharedAccessKey=c2VjcmV0;" +
	"UseDevelopmentEmulator=true"

type result struct {
	status         int
	stdout, stderr string
}

// command runs a command line with only these environment variables.
func command(t *testing.T, environment map[string]string, args ...string) result {
	t.Helper()
	var stdout, stderr testkit.Output // A log that a busy machine holds up is written late.
	status := rootcmd.Run(args, &stdout, &stderr, func(name string) (string, bool) {
		value, ok := environment[name]
		return value, ok
	})
	require.NotContains(t, stderr.String(), "c2VjcmV0", "a key was shown")
	require.NotContains(t, stderr.String(), "open-sesame", "a password was shown")
	return result{status, stdout.String(), slowEtcd.ReplaceAllString(stderr.String(), "")}
}

// slowEtcd matches the warning that etcd is slow to respond, which any command may log on a busy machine.
var slowEtcd = regexp.MustCompile(`(?m)^.*etcd does not respond yet.*\n`)

func (r result) require(t *testing.T, status int, words ...string) {
	t.Helper()
	require.Equal(t, status, r.status, r.stderr)
	for _, word := range words {
		require.Contains(t, r.stderr, word)
	}
}

func TestHelp_OfSubcommandOmitsGlobalFlags(t *testing.T) {
	t.Parallel()

	// The root command lists the global flags.
	require.Contains(t, command(t, nil, "--help").stdout, "--password-file file")

	// All others only point to that list.
	for _, of := range commandsOf(rootcmd.New(&cli.App{Lookup: os.LookupEnv})) {
		r := command(t, nil, append(strings.Fields(of.CommandPath())[1:], "--help")...)
		r.require(t, exitOK)
		require.NotContains(t, r.stdout, "--password-file file", of.CommandPath())
		require.Contains(t, r.stdout, `see "tenure --help"`, of.CommandPath())
	}
}

func TestHelp_UsageAndVersion(t *testing.T) {
	t.Parallel()
	for _, args := range [][]string{{}, {"--help"}, {"help"}, {"consume", "--help"}} {
		r := command(t, nil, args...)
		r.require(t, exitOK)
		require.Contains(t, r.stdout, "--endpoints")
		require.NotContains(t, r.stdout, cli.DevEtcdName)
		require.NotContains(t, r.stdout, "dev-linger")
		for line := range strings.Lines(r.stdout) {
			require.LessOrEqual(t, len(strings.TrimRight(line, "\n")), 100, line)
		}
	}
	for _, args := range [][]string{{"version"}, {"--version"}} {
		r := command(t, nil, args...)
		r.require(t, exitOK)
		require.Regexp(t, `^tenure .+\netcd 3\..+\ngo1\..+\n$`, r.stdout)
	}
}

// All examples in help texts have existing commands and flags, and the right arguments.
func TestHelp_ExamplesAreValid(t *testing.T) {
	t.Parallel()
	var examples []string
	var collect func(*cobra.Command)
	collect = func(command *cobra.Command) {
		joined := strings.ReplaceAll(command.Example, "\\\n", "")
		for line := range strings.Lines(joined) {
			if arguments, ok := strings.CutPrefix(strings.TrimSpace(line), "tenure"); ok {
				examples = append(examples, arguments)
			}
		}
		for _, child := range command.Commands() {
			collect(child)
		}
	}
	root := func() *cobra.Command { return rootcmd.New(&cli.App{Lookup: os.LookupEnv}) }
	collect(root())
	require.Greater(t, len(examples), 50)
	for _, example := range examples {
		example, _, _ = strings.Cut(example, " | ")
		example, _, _ = strings.Cut(example, " >")
		command, arguments, err := root().Find(strings.Fields(example))
		require.NoError(t, err, example)
		require.NoError(t, command.ParseFlags(arguments), example)
		require.NoError(t, command.ValidateArgs(command.Flags().Args()), example)
	}
}

func TestCommands_UsageErrors(t *testing.T) {
	t.Parallel()
	hub := map[string]string{"EVENTHUB_CONNECTION_STRING": connectionString}
	file := filepath.Join(t.TempDir(), "connection")
	require.NoError(t, os.WriteFile(file, []byte(connectionString+"\n"), 0o600))
	command(t, nil, "consum").require(t, exitUsage, `there is no command "consum"`, "Did you mean consume?")
	command(t, nil, "consume", "--wrong").require(t, exitUsage, "unknown flag: --wrong", "tenure consume --help")
	command(t, nil, "consume", "orders").require(t, exitUsage, "takes no argument")
	command(t, nil, "consume", "--ttl", "long").require(t, exitUsage, "--ttl")
	command(t, nil, "consume", "--from", "then", "--ttl", "1500ms", "--checkpoint-count", "0").
		require(t, exitUsage, "--from", "--ttl", "--checkpoint-count")
	command(t, nil, "consume", "--checkpoint-count", "0", "--ttl", "1.5s", "--owner-id", "").
		require(t, exitUsage, "--checkpoint-count must be at least 1, not 0",
			"--ttl must be whole seconds, such as 2s, not 1.5s", "--owner-id must not be empty")
	for _, prefix := range []string{"", "/", "//"} {
		command(t, nil, "version", "--prefix", prefix).require(t, exitUsage, "--prefix must not be", record.DefaultPrefix)
	}
	command(t, hub, "consume", "--group", "orders/billing", "--endpoints", "localhost").
		require(t, exitUsage, `--endpoints: "localhost" has no port; etcd's is usually 2379`)
	command(t, nil, "version", "--log-level", "loud").require(t, exitUsage, "--log-level")
	command(t, nil, "version", "--log-format", "xml").require(t, exitUsage, "--log-format")
	command(t, nil, "consume").require(t, exitUsage, "--group is missing")
	command(t, nil, "consume", "--group", "orders/billing").
		require(t, exitUsage, "EVENTHUB_CONNECTION_STRING", "NAMESPACE/HUB/GROUP")
	command(t, hub, "consume", "--group", "orders/billing").
		require(t, exitUsage, "no etcd endpoints", "--endpoints", "TENURE_ENDPOINTS", "ETCDCTL_ENDPOINTS", "--dev")
	command(t, nil, "consume", "--group", "orders/billing", "--connection-string-file", file).
		require(t, exitUsage, "no etcd endpoints")
	command(t, nil, "consume", "--group", "orders/billing", "--connection-string-file", file+"x").
		require(t, exitUsage, "cannot be read")
	for _, flag := range []string{
		"endpoints", "cacert", "cert", "key", "insecure-skip-tls-verify", "user", "password-file",
	} {
		value := "x"
		if flag == "insecure-skip-tls-verify" {
			value = "true"
		}
		command(t, hub, "consume", "--dev", "--"+flag+"="+value).
			require(t, exitUsage, "--dev and --"+flag+" are mutually exclusive")
	}
	command(t, nil, "serve", "--account-key-file", file, "--ttl", "1ms").
		require(t, exitUsage, "--account-key-file is only for --blob-listen", "--ttl must be whole seconds")
	for _, endpoints := range []string{ // command checks that no password is printed.
		"http://ann:open-sesame@etcd:2379", "ann:open-sesame,x@etcd:2379", `ann:open-sesame"x@etcd:2379`,
	} {
		command(t, nil, "group", "list", "--endpoints", endpoints).require(t, exitUsage, "--endpoints")
		command(t, map[string]string{"TENURE_ENDPOINTS": endpoints}, "group", "list").require(t, exitUsage)
	}
	command(t, nil, "serve", "x").require(t, exitUsage, "write -- before the program")
	r := command(t, hub, "consume", "--group", "orders/billing", "--log-format", "json")
	r.require(t, exitUsage)
	lines := strings.Split(strings.TrimSpace(r.stderr), "\n")
	var last map[string]any
	require.NoError(t, json.Unmarshal([]byte(lines[len(lines)-1]), &last))
	require.Equal(t, "failed", last["msg"])
	require.Contains(t, last["error"], "no etcd endpoints")
}

// prepared runs a command that only reads the global flags.
func prepared(t *testing.T, environment map[string]string, args ...string) (*cli.App, string, error) {
	t.Helper()
	var stdout, stderr bytes.Buffer
	a := &cli.App{Stdout: &stdout, Stderr: &stderr, Lookup: func(name string) (string, bool) {
		value, ok := environment[name]
		return value, ok
	}}
	root := rootcmd.New(a)
	root.SetArgs(append([]string{"version", "--log-level", "info"}, args...))
	err := root.Execute()
	return a, stderr.String(), err
}

func TestFlags_EnvironmentPrecedence(t *testing.T) {
	t.Parallel()
	password := filepath.Join(t.TempDir(), "password")
	environment := map[string]string{
		"TENURE_ENDPOINTS": "a:1,b:2", "ETCDCTL_ENDPOINTS": "c:3", "ETCDCTL_CACERT": "ca.pem", "TENURE_CACERT": "",
		"ETCDCTL_USER": "me", "ETCDCTL_PASSWORD": "open-sesame", "TENURE_DIAL_TIMEOUT": "3s", "TENURE_DEV": "true",
		"ETCDCTL_PREFIX": "/not-ours", "ETCDCTL_INSECURE_SKIP_TLS_VERIFY": "true",
	}
	a, log, err := prepared(t, environment)
	require.NoError(t, err)
	require.Equal(t, []string{"a:1", "b:2"}, a.Etcd.Endpoints)
	require.Equal(t, "ca.pem", a.Etcd.CACert)
	require.Equal(t, "me", a.Etcd.User)
	require.Equal(t, "open-sesame", a.Etcd.Password)
	require.Equal(t, 3*time.Second, a.Etcd.DialTimeout)
	require.Equal(t, "/tenure/v1", a.Etcd.Prefix)
	require.True(t, a.Etcd.InsecureSkipVerify)
	require.False(t, a.Etcd.Dev, "no variable sets --dev")
	require.Contains(t, log, "environment variable ignored, give --dev as a flag")
	for _, variable := range []string{"TENURE_ENDPOINTS", "ETCDCTL_CACERT", "ETCDCTL_USER", "TENURE_DIAL_TIMEOUT"} {
		require.Contains(t, log, variable)
	}
	require.NotContains(t, log, "ETCDCTL_ENDPOINTS")
	require.NotContains(t, log, "open-sesame")

	a, log, err = prepared(t, environment, "--endpoints", "d:4", "--endpoints", "e:5", "--prefix", "/mine/")
	require.NoError(t, err)
	require.Equal(t, []string{"d:4", "e:5"}, a.Etcd.Endpoints)
	require.Equal(t, "/mine", a.Etcd.Prefix)
	require.NotContains(t, log, "TENURE_ENDPOINTS")

	a, _, err = prepared(t, environment, "--user", "you:too", "--password-file", password)
	require.NoError(t, err)
	require.Equal(t, password, a.Etcd.PasswordFile)
	require.Empty(t, a.Etcd.Password, "a flag wins over the environment")
	require.Equal(t, "you:too", a.Etcd.User)
	a, _, err = prepared(t, environment, "--user", "you:too")
	require.NoError(t, err)
	require.Equal(t, "open-sesame", a.Etcd.Password)
	require.Equal(t, "you:too", a.Etcd.User)
	delete(environment, "ETCDCTL_PASSWORD")
	a, log, err = prepared(t, environment, "--user", "you:pass:word")
	require.NoError(t, err)
	require.Equal(t, "you", a.Etcd.User)
	require.Equal(t, "pass:word", a.Etcd.Password)
	const visible = "other users of this machine can see the password"
	require.Contains(t, log, visible)
	require.NotContains(t, log, "pass:word")
	environment["ETCDCTL_USER"] = "you:pass:word"
	a, log, err = prepared(t, environment)
	require.NoError(t, err)
	require.Equal(t, "pass:word", a.Etcd.Password)
	require.NotContains(t, log, visible, "only this user sees the environment")

	dir := t.TempDir()
	environment["TENURE_DEV_DIR"] = dir
	a, log, err = prepared(t, environment, "--dev")
	require.NoError(t, err)
	require.Empty(t, a.Etcd.Endpoints)
	require.Empty(t, a.Etcd.User)
	require.Empty(t, a.Etcd.CACert)
	require.Equal(t, dir, a.Etcd.DevDir)
	require.Contains(t, log, `"because_of": "--dev"`)
	require.Contains(t, log, "TENURE_ENDPOINTS")

	_, _, err = prepared(t, map[string]string{
		"TENURE_DIAL_TIMEOUT": "open-sesame", "ETCDCTL_INSECURE_SKIP_TLS_VERIFY": "perhaps",
	})
	require.ErrorContains(t, err, "TENURE_DIAL_TIMEOUT is not a valid duration for --dial-timeout")
	require.ErrorContains(t, err, "ETCDCTL_INSECURE_SKIP_TLS_VERIFY is not a valid bool")
	require.NotContains(t, err.Error(), "open-sesame")
}

// Files, Secrets and manifests leave line breaks, spaces and quotation marks around values.
func TestFlags_StrayWhitespaceAndQuotes(t *testing.T) {
	a, _, err := prepared(t, map[string]string{
		"TENURE_PREFIX": "/mine/\n", "TENURE_ENDPOINTS": "a:1\n b:2,\r\nc:3\n", "TENURE_DIAL_TIMEOUT": " 3s",
		"TENURE_USER": "ann\n", "TENURE_PASSWORD": " open-sesame\n",
	}, "--cacert", " ca.pem")
	require.NoError(t, err)
	require.Equal(t, "/mine", a.Etcd.Prefix)
	require.Equal(t, []string{"a:1", "b:2", "c:3"}, a.Etcd.Endpoints)
	require.Equal(t, 3*time.Second, a.Etcd.DialTimeout)
	require.Equal(t, "ca.pem", a.Etcd.CACert)
	require.Equal(t, "ann", a.Etcd.User)
	require.Equal(t, " open-sesame", a.Etcd.Password, "a password may begin with a space")

	for name, value := range map[string]string{"TENURE_PREFIX": `"/mine"`, "TENURE_ENDPOINTS": "'a:1,b:2'"} {
		_, _, err = prepared(t, map[string]string{name: value})
		require.ErrorContains(t, err, name+" has quotation marks around its value")
	}
	command(t, nil, "group", "show", "--prefix", `"/mine"`, "a/b").require(t, exitUsage, "--prefix has quotation marks")
	command(t, nil, "run", "--dev", "--partition-ids", "eu\nus\n", "--group", `"a/b"`, "--", "true").
		require(t, exitUsage, "--group has quotation marks")
	command(t, map[string]string{"TENURE_ENDPOINTS": "127.0.0.1:1"}, "group", "show", "a/b\n").
		require(t, exitUsage, `group is "a/b\n"`, "line breaks")
	quoted := map[string]string{"EVENTHUB_CONNECTION_STRING": `"` + connectionString + `"`}
	command(t, quoted, "consume", "--group", "orders/billing").require(t, exitUsage, "without quotation marks")
}

func TestCommands_ReportUnreachableEtcd(t *testing.T) {
	t.Parallel()
	environment := map[string]string{"EVENTHUB_CONNECTION_STRING": connectionString, "TENURE_ENDPOINTS": "127.0.0.1:1"}
	command(t, environment, "consume", "--group", "orders/billing", "--dial-timeout", "300ms").
		require(t, exitEtcd, "etcd cannot be reached", "nothing listens at 127.0.0.1:1", "environment variables used")
}

func TestServe_NamesVariablesInOneLine(t *testing.T) {
	t.Parallel()
	environment := map[string]string{
		"EVENTHUB_CONNECTION_STRING": connectionString,
		"TENURE_ENDPOINTS":           "127.0.0.1:1",
		"TENURE_DIAL_TIMEOUT":        "300ms",
		"TENURE_TTL":                 "5s",
	}

	r := command(t, environment, "serve", "--", "true")
	r.require(t, exitEtcd, `["TENURE_DIAL_TIMEOUT", "TENURE_ENDPOINTS", "TENURE_TTL", "EVENTHUB_CONNECTION_STRING"]`)
	require.Equal(t, 1, strings.Count(r.stderr, "environment variable"))
}

// A proxy in the environment is for the Internet. Go never uses one for localhost, so the test names another address of
// this machine.
func TestCommands_BypassProxyForEtcd(t *testing.T) {
	etcd := etcdtest.Start(t).Node(0).Address()
	_, port, err := net.SplitHostPort(etcd)
	require.NoError(t, err)
	process := testkit.Command(os.Args[0], "group", "list", "--endpoints", "0.0.0.0:"+port)
	process.Env = []string{"TENURE_TEST_AS_COMMAND=1", "HTTPS_PROXY=http://127.0.0.1:1", "HTTP_PROXY=http://127.0.0.1:1"}
	output, err := process.CombinedOutput()
	require.NoError(t, err, string(output))
}

// "tenure consume" logs why it cannot reach Event Hubs, and tries again. If the namespace does not exist, the command
// fails.
func TestConsume_ReportsUnreachableHub(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()
	f, file := newFleet(t, 0), filepath.Join(t.TempDir(), "connection-string")
	consume := func(from string) *runner {
		require.NoError(t, os.WriteFile(file, []byte(from), 0o600))
		return f.start("consume", "--group", "orders/billing", "--connection-string-file", file)
	}
	waiting := consume(connectionString)
	waiting.logged("event hubs cannot be reached (will retry)", 1)
	require.Contains(t, waiting.stderr.String(), "nothing listens at localhost:1")
	waiting.signal(syscall.SIGTERM)
	require.NoError(t, waiting.ended())

	wrong := consume(strings.Replace(connectionString, "localhost:1", "no-such-host.invalid", 1))
	require.Error(t, wrong.ended())
	require.Equal(t, exitEventHubs, wrong.ProcessState.ExitCode())
	require.Contains(t, wrong.stderr.String(), "the name no-such-host.invalid cannot be resolved")
}

// While the command waits for an event hub, it has no work to finish, so a signal makes it exit with status 0.
func TestSignals_ExitZeroWhileWaitingForHub(t *testing.T) {
	t.Parallel()
	silent, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer silent.Close() //nolint:errcheck // It has accepted no connection.
	unanswered := strings.Replace(connectionString, "localhost:1", silent.Addr().String(), 1)
	for _, test := range []struct {
		signal syscall.Signal
		status int
	}{{syscall.SIGTERM, exitOK}, {syscall.SIGINT, exitOK}, {syscall.SIGHUP, exitOK}} {
		if signal.Ignored(test.signal) {
			continue // nohup runs the tests.
		}
		dir := testkit.DevDir(t)
		process := testkit.Command(os.Args[0], "consume", "--dev", "--dev-dir", dir, "--dev-linger", "0s",
			"--group", "orders/billing", "--log-format", "json")
		process.Env = append(os.Environ(), "TENURE_TEST_AS_COMMAND=1", "EVENTHUB_CONNECTION_STRING="+unanswered)
		stderr, err := process.StderrPipe()
		require.NoError(t, err)
		require.NoError(t, process.Start())
		decoder := json.NewDecoder(stderr)
		for {
			var line struct{ Msg string }
			require.NoError(t, decoder.Decode(&line))
			if line.Msg == "connecting to Event Hubs" {
				break
			}
		}
		require.NoError(t, process.Process.Signal(test.signal))
		_ = process.Wait()
		require.Equal(t, test.status, process.ProcessState.ExitCode())
	}
}

func TestFlags_WrongTypeNamesRightOne(t *testing.T) {
	t.Parallel()

	command(t, nil, "run", "--ttl=10").require(t, exitUsage, "--ttl", `"10"`, "must be a duration")
	command(t, nil, "run", "--capacity=x").require(t, exitUsage, "--capacity", "must be an integer")
	command(t, nil, "run", "--dev=x").require(t, exitUsage, "--dev", "must be true or false")
}
