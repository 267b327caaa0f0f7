//go:build integration

package azure_test

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/azcore"
	"github.com/Azure/azure-sdk-for-go/sdk/azcore/policy"
	"github.com/Azure/azure-sdk-for-go/sdk/azidentity"
	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/eventhubs"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/internal/tenurebin"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
)

// awaitTimeout bounds each wait. It only matters if a test fails.
const awaitTimeout = 4 * time.Minute

func TestMain(m *testing.M) {
	os.Exit(etcdtest.Run(m, goleak.IgnoreAnyFunction(hubsim.LeakedBySDK)))
}

// fixture is a simulated hub behind TLS. It records the events that its consumers handle.
type fixture struct {
	t       *testing.T
	hub     *hubsim.Server
	network *faultproxy.Proxy // between the front and the hub
	front   *hubsim.Front

	prefix string   // in the shared etcd
	group  string   // the full name
	env    []string // the credentials of commands
	caFile string   // the certificates that commands trust
	hosts  string   // the file that commands see as /etc/hosts, or empty

	mu      sync.Mutex
	handled map[string][]int64 // sequence numbers, by partition
}

func newFixture(t *testing.T, options hubsim.Options) *fixture {
	t.Helper()

	f := &fixture{t: t, prefix: "/" + strconv.FormatUint(rand.Uint64(), 36), handled: make(map[string][]int64)}
	f.hub = hubsim.Start(t, options)
	f.network = faultproxy.New(t, f.hub.Address())
	f.front = hubsim.NewFront(t, f.network.Addr())
	f.caFile = f.front.CAFile
	f.group = f.front.Host + "/orders/billing"
	f.useConnectionString(f.front.ConnectionString())

	return f
}

func (f *fixture) useConnectionString(text string) {
	f.env = []string{"EVENTHUB_CONNECTION_STRING=" + text}
}

// useIdentity lets commands send the tokens of an identity to the fixture's host, which is outside Azure's domains.
func (f *fixture) useIdentity(identity hubsim.Identity) {
	f.env = append([]string{"TENURE_AZURE_TOKEN_HOSTS=" + f.front.Host}, identity.Env...)
}

// useAzureNames moves the groups of this fixture and of others into Azure's domain, where hosts get tokens without
// being listed. They then share a prefix, and their commands get their own /etc/hosts.
func (f *fixture) useAzureNames(others ...*fixture) {
	f.t.Helper()

	// Containers often forbid user namespaces.
	testkit.SkipUnlessRuns(f.t, "unshare", "--map-root-user", "--mount", "mount", "--bind", os.DevNull, "/etc/hosts")

	dir := f.t.TempDir()
	var hosts, certificates []byte

	for _, each := range append(others, f) {
		certificate, err := os.ReadFile(each.front.CAFile)
		require.NoError(f.t, err)

		certificates = append(certificates, certificate...)
		hosts = fmt.Appendln(hosts, each.front.Host, each.front.AzureName)

		each.prefix = f.prefix
		each.group = each.front.AzureName + "/orders/billing"
		each.hosts = filepath.Join(dir, "hosts")
		each.caFile = filepath.Join(dir, "ca.pem")
	}

	require.NoError(f.t, os.WriteFile(f.hosts, hosts, 0o600))
	require.NoError(f.t, os.WriteFile(f.caFile, certificates, 0o600))
}

// await polls a condition on the test's goroutine, as the hub's methods require.
func (f *fixture) await(what string, condition func() bool) {
	f.t.Helper()

	timeout := time.After(awaitTimeout)
	for !condition() {
		select {
		case <-time.After(50 * time.Millisecond):
		case <-timeout:
			f.t.Fatalf("timeout after %v: %s (%d events handled)", awaitTimeout, what, f.count())
		}
	}
}

func (f *fixture) awaitLinks(n int) {
	f.t.Helper()
	f.await(fmt.Sprint(n, " links are open"), func() bool { return len(f.hub.Receivers()) == n })
}

func (f *fixture) awaitConnections(n int) {
	f.t.Helper()
	f.await(fmt.Sprint(n, " connections are open"), func() bool { return f.hub.Connections() == n })
}

// count returns how many events the consumers have handled.
func (f *fixture) count() (n int) {
	f.mu.Lock()
	defer f.mu.Unlock()

	for _, numbers := range f.handled {
		n += len(numbers)
	}

	return n
}

func (f *fixture) requireOnceInOrder() {
	f.t.Helper()

	f.mu.Lock()
	defer f.mu.Unlock()

	for partition, numbers := range f.handled {
		for i, number := range numbers {
			require.EqualValues(f.t, i, number, "partition %s", partition)
		}
	}
}

// send appends one batch to partition 0, with an event for each set of annotations.
func (f *fixture) send(annotations ...map[any]any) {
	f.t.Helper()
	ctx := f.t.Context()

	producer, err := azeventhubs.NewProducerClientFromConnectionString(f.hub.HubConnectionString(), "", nil)
	require.NoError(f.t, err)

	batch, err := producer.NewEventDataBatch(ctx, &azeventhubs.EventDataBatchOptions{PartitionID: new("0")})
	require.NoError(f.t, err)

	for _, of := range annotations {
		require.NoError(f.t, batch.AddAMQPAnnotatedMessage(&azeventhubs.AMQPAnnotatedMessage{
			MessageAnnotations: of, Body: azeventhubs.AMQPAnnotatedMessageBody{Data: [][]byte{[]byte("{}")}},
		}, nil))
	}

	require.NoError(f.t, producer.SendEventDataBatch(ctx, batch, nil))
	require.NoError(f.t, producer.Close(ctx))
}

// credential issues tokens that the hub lets expire.
type credential struct {
	life   time.Duration
	isDown atomic.Bool
}

func (c *credential) GetToken(context.Context, policy.TokenRequestOptions) (azcore.AccessToken, error) {
	if c.isDown.Load() {
		return azcore.AccessToken{}, &azidentity.AuthenticationFailedError{}
	}

	return azcore.AccessToken{Token: "token", ExpiresOn: time.Now().Add(c.life)}, nil
}

// program holds the settings of a consumer. All are optional.
type program struct {
	options    consumer.Options
	stream     eventhubs.Options
	namespace  string
	group      string
	credential *credential
	handle     func(eventhubs.Event)
	toEnd      bool // it calls RunToEnd
}

// openStream returns a program's stream, which uses TLS and an Azure identity.
func (f *fixture) openStream(p program) *eventhubs.Stream {
	f.t.Helper()

	p.stream.Client.TLSConfig = cmp.Or(p.stream.Client.TLSConfig, f.front.ClientTLS())
	identity := cmp.Or(p.credential, &credential{life: time.Hour})

	namespace := cmp.Or(p.namespace, f.front.Host)
	stream, err := eventhubs.New(namespace, "orders", cmp.Or(p.group, "billing"), identity, &p.stream)
	require.NoError(f.t, err)
	f.t.Cleanup(func() { require.NoError(f.t, stream.Close()) })

	return stream
}

// member is a running consumer.
type member struct {
	fixture  *fixture
	stream   *eventhubs.Stream
	warnings *observer.ObservedLogs

	cancel context.CancelFunc
	done   chan struct{}
	err    error // of Run, once done is closed
}

// join starts a consumer, which runs until it is stopped or the test ends.
func (f *fixture) join(p program) *member {
	f.t.Helper()

	core, warnings := observer.New(zap.WarnLevel)
	m := &member{fixture: f, stream: f.openStream(p), warnings: warnings, done: make(chan struct{})}

	p.options.Prefix = f.prefix
	p.options.Logger = zap.New(zapcore.NewTee(core, zaptest.NewLogger(f.t, zaptest.Level(zap.WarnLevel)).Core()))
	p.options.LeaseTTL = time.Minute
	p.options.Check = m.stream.Ping

	handler := consumer.Each(func(_ context.Context, event eventhubs.Event) error {
		if p.handle != nil {
			p.handle(event)
		}

		f.mu.Lock()
		defer f.mu.Unlock()

		f.handled[event.Partition.ID] = append(f.handled[event.Partition.ID], event.Value.SequenceNumber)
		return nil
	})

	c, err := consumer.New(etcdtest.NewClient(f.t, etcdtest.Shared()), m.stream, handler, &p.options)
	require.NoError(f.t, err)

	ctx, cancel := context.WithCancel(f.t.Context())
	m.cancel = cancel
	f.t.Cleanup(m.stop)

	run := c.Run
	if p.toEnd {
		run = c.RunToEnd
	}

	go func() {
		defer close(m.done)

		m.err = run(ctx)
	}()

	return m
}

func (m *member) stop() {
	m.cancel()
	<-m.done
	require.NoError(m.fixture.t, m.stream.Close())
}

func (m *member) hasReturned() bool {
	select {
	case <-m.done:
		return true
	default:
		return false
	}
}

// await waits for a condition, and fails the test if the member's Run returns first.
func (m *member) await(what string, condition func() bool) {
	m.fixture.t.Helper()

	m.fixture.await(what, func() bool {
		if m.hasReturned() {
			m.fixture.t.Fatalf("Run has returned: %v", m.err)
		}

		return condition()
	})
}

// awaitHandled waits until all members together have handled exactly n events.
func (m *member) awaitHandled(n int) {
	m.fixture.t.Helper()

	m.await(fmt.Sprint(n, " events are handled"), func() bool { return m.fixture.count() >= n })
	require.Equal(m.fixture.t, n, m.fixture.count())
}

// awaitWarning waits for a warning with the text in its message or its fields.
func (m *member) awaitWarning(text string) {
	m.fixture.t.Helper()

	m.await("a warning with "+text, func() bool {
		return slices.ContainsFunc(m.warnings.All(), func(entry observer.LoggedEntry) bool {
			return strings.Contains(fmt.Sprint(entry.Message, entry.ContextMap()), text)
		})
	})
}

// process is a running program.
type process struct {
	t              *testing.T
	stdout, stderr testkit.Output
	wait           func() int // returns the exit status
}

// startProgram starts a program with only the fixture's variables. It is killed when the test ends.
func (f *fixture) startProgram(path string, arguments ...string) *process {
	f.t.Helper()

	ctx, cancel := context.WithTimeout(f.t.Context(), awaitTimeout)
	f.t.Cleanup(cancel)

	p := &process{t: f.t}
	command := testkit.CommandContext(ctx, path, arguments...)
	command.Stdout = &p.stdout
	command.Stderr = &p.stderr
	command.Env = append([]string{
		"TENURE_ENDPOINTS=" + etcdtest.Shared()[0], "TENURE_PREFIX=" + f.prefix, "SSL_CERT_FILE=" + f.caFile,
		"AZURE_TOKEN_CREDENTIALS=EnvironmentCredential", // Unless f.env has an identity, no command finds the machine's.
	}, f.env...)
	require.NoError(f.t, command.Start())

	p.wait = sync.OnceValue(func() int {
		_ = command.Wait() // The exit status has the result.
		return command.ProcessState.ExitCode()
	})
	f.t.Cleanup(func() { p.wait() })

	return p
}

// start starts the tenure command.
func (f *fixture) start(arguments ...string) *process {
	f.t.Helper()

	if f.hosts == "" {
		return f.startProgram(tenurebin.Path(f.t), arguments...)
	}

	return f.startProgram("unshare", slices.Concat([]string{
		"--map-root-user", "--mount", "sh", "-c", `mount --bind "$0" /etc/hosts && exec "$@"`, f.hosts, tenurebin.Path(f.t),
	}, arguments)...)
}

// lines waits until the process has succeeded, and returns its output.
func (p *process) lines() []string {
	p.t.Helper()

	status := p.wait()
	require.Zero(p.t, status, p.stderr.String())

	return slices.Collect(strings.Lines(p.stdout.String()))
}

// requireExit waits until the process has exited with a status, and has written a text to standard error.
func (p *process) requireExit(status int, text string) {
	p.t.Helper()

	got := p.wait()
	require.Equal(p.t, status, got, p.stderr.String())
	require.Contains(p.t, p.stderr.String(), text)
}

// run runs the tenure command, which must succeed, and returns its output.
func (f *fixture) run(arguments ...string) []string {
	f.t.Helper()
	return f.start(arguments...).lines()
}

func (f *fixture) startToEnd() *process {
	f.t.Helper()
	return f.start("consume", "--group", f.group, "--exit-at-end")
}

func (f *fixture) consumeToEnd() []string {
	f.t.Helper()
	return f.startToEnd().lines()
}

func (f *fixture) resetAll(to string) {
	f.t.Helper()
	f.run("checkpoint", "reset", f.group, "--all", "--source", "eventhubs", "--to", to)
}
