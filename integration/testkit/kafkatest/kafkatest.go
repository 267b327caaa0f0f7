// Package kafkatest starts Apache Kafka for tests. It installs the broker from Maven Central on first use.
//
// It is for Tenure's own tests, and is not a supported API.
package kafkatest

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/child"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// properties configures one node that is both broker and controller. The small sizes save memory and disk space.
const properties = `
process.roles=broker,controller
node.id=1
listeners=PLAINTEXT://%[1]s,CONTROLLER://%[2]s
controller.listener.names=CONTROLLER
controller.quorum.voters=1@%[2]s
log.dirs=%[3]s
auto.create.topics.enable=false
offsets.topic.replication.factor=1
offsets.topic.num.partitions=2
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
transaction.state.log.num.partitions=1
log.cleaner.dedupe.buffer.size=8388608
log.index.size.max.bytes=65536
`

// Broker is a Kafka cluster of one KRaft node on loopback.
type Broker struct {
	dir       string
	addr      string
	classPath string
	process   *child.Process
}

// Start creates and starts a broker that is killed when the test ends. Each setting is a line of its configuration,
// such as "log.cleaner.backoff.ms=500".
func Start(tb testing.TB, settings ...string) *Broker {
	tb.Helper()
	classPath, err := install()
	require.NoError(tb, err)

	b := &Broker{dir: tb.TempDir(), addr: etcdtest.FreeAddress(tb), classPath: classPath}
	config := fmt.Sprintf(properties, b.addr, etcdtest.FreeAddress(tb), b.data()) + strings.Join(settings, "\n")
	require.NoError(tb, os.WriteFile(b.config(), []byte(config), 0o600))

	const clusterID = "dGVudXJlLWthZmthLXRlcw" // any 16 bytes
	format := b.java("kafka.tools.StorageTool", "format", "--cluster-id", clusterID, "--config", b.config())
	out, err := format.CombinedOutput()
	require.NoError(tb, err, "%s", out)

	tb.Cleanup(func() {
		if b.process != nil {
			b.process.Kill()
		}
	})
	b.Restart(tb)
	return b
}

// Addr returns the broker's host and port.
func (b *Broker) Addr() string { return b.addr }

func (b *Broker) data() string   { return filepath.Join(b.dir, "data") }
func (b *Broker) config() string { return filepath.Join(b.dir, "server.properties") }

// java returns a command that runs a class. Its flags minimize the CPU time of a short run.
func (b *Broker) java(class string, args ...string) *exec.Cmd {
	flags := []string{"-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx512m", "-Djava.io.tmpdir=" + b.dir}
	return testkit.Command("java", append(append(flags, "-cp", b.classPath, class), args...)...)
}

// Restart starts the broker after [Broker.Stop] or [Broker.Restore], and waits until it accepts requests.
func (b *Broker) Restart(tb testing.TB) {
	tb.Helper()
	cmd := b.java("kafka.Kafka", b.config())
	stderr, err := cmd.StderrPipe()
	require.NoError(tb, err)

	var problems []byte
	started := make(chan struct{})
	signalStart := sync.OnceFunc(func() { close(started) })
	b.process, err = child.Start("kafka", cmd, child.Stream{From: stderr, Line: func(line []byte) {
		if bytes.Contains(line, []byte("Kafka Server started")) {
			signalStart()
		}
		if !bytes.Contains(line, []byte(" INFO ")) {
			problems = fmt.Appendf(problems, "%s\n", line)
		}
	}})
	require.NoError(tb, err)

	select {
	case <-started:
	case <-b.process.Exited():
		tb.Fatalf("Kafka exited at startup:\n%s", problems)
	}
}

// Stop shuts the broker down cleanly, and waits for it.
func (b *Broker) Stop(tb testing.TB) {
	tb.Helper()
	require.NoError(tb, b.process.Signal(syscall.SIGTERM))
	b.process.Wait()
}

// Snapshot copies the files of the running broker, as a snapshot of its disk would, and returns their directory.
func (b *Broker) Snapshot(tb testing.TB) string {
	tb.Helper()
	require.NoError(tb, b.process.Signal(syscall.SIGSTOP))
	defer func() { require.NoError(tb, b.process.Signal(syscall.SIGCONT)) }()

	snapshot := filepath.Join(tb.TempDir(), "data")
	require.NoError(tb, os.CopyFS(snapshot, os.DirFS(b.data())))
	return snapshot
}

// Restore kills the broker, and replaces its files with a snapshot, which it uses up.
func (b *Broker) Restore(tb testing.TB, snapshot string) {
	tb.Helper()
	b.process.Kill()
	require.NoError(tb, os.RemoveAll(b.data()))
	require.NoError(tb, os.Rename(snapshot, b.data()))
}
