//go:build integration

package clients

import (
	"bufio"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/internal/tenuretest"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/testkit"
	"github.com/tenure-go/tenure/internal/testkit/groupstest"
)

// awaitTimeout limits each wait of a test.
const awaitTimeout = 90 * time.Second

// ttl is long enough that leases do not expire on a busy machine.
const ttl = "10s"

// hubTest runs consumers in several languages against a hub and an etcd, and records the events that they handle.
type hubTest struct {
	t       *testing.T
	hub     *hubsim.Server
	cert    string
	etcd    string
	tenure  string
	store   *groupstest.Store // without a lease
	address string            // of a shared service; if empty, each consumer starts its own

	interval       time.Duration // between a client's load balancing rounds
	expiration     time.Duration // the age at which a client considers an ownership expired; 0 means 6 intervals
	sessionTimeout time.Duration // of Python's stores; 0 means their default
	gated          bool          // Python consumers report that they are ready, and then wait for SIGUSR1
	from           string        // the offset at which partitions without a checkpoint start

	mu       sync.Mutex
	changed  *sync.Cond
	handled  map[string]map[int64]int // number of times per event, by partition
	messages map[*consumer][]message  // other output
}

// message is a line that a consumer prints: a handled event, or a status report.
type message struct {
	Partition string `json:"partition"`
	N         *int64 `json:"n"`
	Sequence  *int64 `json:"sequence_number"` // the name in "tenure consume"

	Failed         string `json:"failed"`
	LateCheckpoint string `json:"late"` // outcome of a checkpoint after a long pause
	Error          string `json:"error"`
	Message        string `json:"message"`
	Ready          bool   `json:"ready"`
	Opened         string `json:"opened"`  // a partition whose reader has started
	Stopped        string `json:"stopped"` // a partition whose reader has stopped
	Expired        string `json:"expired"` // an owner that had an ownership listed as expired
	Closed         bool   `json:"closed"`
}

func newHubTest(t *testing.T, etcd string, records *groupstest.Store, options hubsim.Options) *hubTest {
	t.Helper()
	folder := t.TempDir()
	// The hub serves TLS on the first free loopback address, and the Python SDK checks it against the certificate.
	hosts := make([]string, 254)
	for i := range hosts {
		hosts[i] = fmt.Sprintf("127.0.0.%d:0", i+1)
	}
	_, err := transport.SelfCert(zap.NewNop(), folder, hosts, 1)
	require.NoError(t, err)
	options.Cert, options.Key = filepath.Join(folder, "cert.pem"), filepath.Join(folder, "key.pem")
	s := &hubTest{
		t: t, hub: hubsim.Start(t, options), cert: options.Cert, etcd: etcd, tenure: tenuretest.Command(t), store: records,
		interval: time.Second, from: "-1",
		handled: make(map[string]map[int64]int), messages: make(map[*consumer][]message),
	}
	s.changed = sync.NewCond(&s.mu)
	return s
}

// group returns the group as clients name it, in lower case.
func (s *hubTest) group() tenure.Group {
	return record.FoldGroup(tenure.Group{
		Namespace: s.hub.Address(), Stream: s.hub.Hub(), Name: "$Default",
	})
}

// consumer is a consumer in its own process.
type consumer struct {
	test  *hubTest
	name  string
	cmd   *exec.Cmd
	ended chan struct{}

	services string // file with the PIDs of the services that it has started, one per line

	readers int // number of running partition readers; only the asyncio consumer reports them
}

func (s *hubTest) start(name, program string, arguments ...string) *consumer {
	s.t.Helper()
	c := &consumer{test: s, name: name, cmd: testkit.Command(program, arguments...), ended: make(chan struct{})}
	folder := s.t.TempDir()
	c.services = filepath.Join(folder, "services")
	launcher := filepath.Join(folder, "tenure")
	require.NoError(s.t, os.WriteFile(launcher, //nolint:gosec // It must be executable.
		[]byte(fmt.Sprintf("#!/bin/sh\necho $$ >>%s\nexec %s \"$@\"\n", c.services, s.tenure)), 0o700))
	c.cmd.Env = append(os.Environ(), "TENURE_COMMAND="+launcher, "TENURE_ENDPOINTS="+s.etcd,
		"EVENTHUB_CONNECTION_STRING="+s.hub.HubConnectionString())
	c.cmd.Stderr = s.t.Output()
	stdout, err := c.cmd.StdoutPipe()
	require.NoError(s.t, err)
	require.NoError(s.t, c.cmd.Start())
	go func() {
		defer close(c.ended)
		s.read(c, stdout)
		_ = c.cmd.Wait() // close checks the exit code.
	}()
	s.t.Cleanup(func() {
		_ = c.cmd.Process.Kill() // fails if it has exited
		_ = c.cmd.Process.Signal(syscall.SIGCONT)
		<-c.ended
	})
	return c
}

func (s *hubTest) read(c *consumer, stdout io.Reader) {
	lines := bufio.NewScanner(stdout)
	lines.Buffer(nil, 1<<20)
	for lines.Scan() {
		var l message
		if err := json.Unmarshal(lines.Bytes(), &l); err != nil {
			s.t.Errorf("%s printed %s: %v", c.name, lines.Text(), err)
			continue
		}
		if l.N == nil {
			l.N = l.Sequence
		}
		s.mu.Lock()
		if l.Opened != "" {
			c.readers++
		}
		if l.Stopped != "" {
			c.readers--
		}
		if l.N == nil {
			s.messages[c] = append(s.messages[c], l)
			s.t.Logf("%s: %s", c.name, lines.Text())
		} else {
			if s.handled[l.Partition] == nil {
				s.handled[l.Partition] = make(map[int64]int)
			}
			s.handled[l.Partition][*l.N]++
		}
		s.changed.Broadcast()
		s.mu.Unlock()
	}
}

// storeOptions returns the options for a store in another language.
func (s *hubTest) storeOptions() map[string]any {
	if s.address != "" {
		return map[string]any{"address": s.address}
	}
	return map[string]any{"args": []string{"--ttl", ttl}}
}

func (s *hubTest) javascript(name string) *consumer {
	s.t.Helper()
	store := s.storeOptions()
	store["timeout"] = 5000
	return s.start(name, javascript(s.t), "consumer.mjs", encode(s.t, map[string]any{
		"connectionString": s.hub.ConnectionString(), "hub": s.hub.Hub(), "store": store,
		"interval": s.interval.Milliseconds(), "start": s.from,
		"expiration": cmp.Or(s.expiration, 6*s.interval).Milliseconds(),
	}))
}

func (s *hubTest) pythonAsyncio(name string) *consumer { return s.startPython(name, "aio") }

func (s *hubTest) python(name string) *consumer { return s.startPython(name, "sync") }

func (s *hubTest) startPython(name, kind string) *consumer {
	s.t.Helper()
	store := s.storeOptions()
	store["timeout"] = 5
	store["session_timeout"] = s.sessionTimeout.Seconds()
	store["namespace"] = "localhost" // This client connects to another address.
	return s.start(name, python(s.t), "consumer.py", kind, encode(s.t, map[string]any{
		"connectionString": "Endpoint=sb://" + s.hub.TLSHost() + ";SharedAccessKeyName=n;SharedAccessKey=k",
		"hub":              s.hub.Hub(), "store": store, "cert": s.cert,
		"interval": s.interval.Seconds(), "start": s.from, "gated": s.gated,
		"expiration": cmp.Or(s.expiration, 6*s.interval).Seconds(),
	}))
}

func (s *hubTest) tenureConsume(name string) *consumer {
	s.t.Helper()
	return s.start(name, s.tenure, "consume", "--owner-id", name, "--ttl", ttl, "--from", "earliest",
		"--group", s.hub.Hub()+"/$Default", "--share-group")
}

func encode(t *testing.T, settings any) string {
	t.Helper()
	text, err := json.Marshal(settings)
	require.NoError(t, err)
	return string(text)
}

func (c *consumer) signal(signal syscall.Signal) {
	c.test.t.Helper()
	require.NoError(c.test.t, c.cmd.Process.Signal(signal))
}

// killService kills the service that a client has started, and waits until the client has started another.
func (c *consumer) killService() {
	t := c.test.t
	t.Helper()
	killed := lastProcessID(t, c.services)
	require.NoError(t, syscall.Kill(killed, syscall.SIGKILL))
	require.Eventually(t, func() bool { return lastProcessID(t, c.services) != killed }, awaitTimeout, 10*time.Millisecond)
}

// close stops the consumer with SIGTERM, and checks that it exits successfully.
func (c *consumer) close() {
	c.test.t.Helper()
	c.signal(syscall.SIGTERM)
	select {
	case <-c.ended:
		require.Zero(c.test.t, c.cmd.ProcessState.ExitCode(), c.name)
	case <-time.After(awaitTimeout):
		require.Fail(c.test.t, "the consumer does not exit", c.name)
	}
}

// await waits until condition is true. It holds the mutex during the check.
func (s *hubTest) await(what string, condition func() bool) {
	s.t.Helper()
	timedOut := false
	timer := time.AfterFunc(awaitTimeout, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		timedOut = true
		s.changed.Broadcast()
	})
	defer timer.Stop()
	s.mu.Lock()
	defer s.mu.Unlock()
	for !condition() {
		require.False(s.t, timedOut, "timeout: %s", what)
		s.changed.Wait()
	}
}

func (s *hubTest) awaitMessage(c *consumer, what string, is func(message) bool) {
	s.t.Helper()
	s.await(c.name+" reports "+what, func() bool { return slices.ContainsFunc(s.messages[c], is) })
}

// awaitAll waits until all current events of the hub are handled.
func (s *hubTest) awaitAll() {
	s.t.Helper()
	for _, partition := range s.hub.Stats() {
		s.await("partition "+partition.ID+" is handled", func() bool {
			for n := range partition.LastSequenceNumber + 1 {
				if s.handled[partition.ID][n] == 0 {
					return false
				}
			}
			return true
		})
	}
}

// repeats returns the number of distinct events handled, and the number of duplicates.
func (s *hubTest) repeats() (events, repeats int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, partition := range s.handled {
		for _, times := range partition {
			events, repeats = events+1, repeats+times-1
		}
	}
	return events, repeats
}
