package hubsim

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/tenure-go/tenure/integration/internal/node"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/child"
)

// responseTimeout bounds every wait for the server, including a startup that generates many events.
const responseTimeout = 30 * time.Second

// Server is a running simulated hub. Its methods fail the test if a command fails, so call them from the test's
// goroutine. The methods that return connection strings may be called from any goroutine.
type Server struct {
	tb   Caller
	hub  string
	host string
	port int

	mu        sync.Mutex // one command at a time
	stdin     io.WriteCloser
	responses <-chan []byte
	exited    <-chan struct{}

	stop   func() error
	stderr *strings.Builder // complete once it has stopped
}

// Caller is the subset of [testing.TB] that a Server uses. Programs implement it themselves.
type Caller interface {
	Helper()
	Logf(format string, args ...any)
	Fatalf(format string, args ...any)
}

// Launch starts a server that runs until it is stopped or this process exits. It installs the server's packages if
// necessary. It returns [ErrNoNode] if no suitable Node is installed.
func Launch(tb Caller, options Options) (*Server, error) {
	if options.Hub == "" {
		options.Hub = "orders"
	}
	if options.Partitions == 0 {
		options.Partitions = 4
	}
	program, err := node.Find()
	if err != nil {
		return nil, err
	}
	dir, err := install()
	if err != nil {
		return nil, err
	}

	cmd := testkit.Command(program, "server.js",
		"--hub", options.Hub,
		"--partitions", strconv.Itoa(options.Partitions),
		"--host", cmp.Or(options.Host, "127.0.0.1"),
		"--port", strconv.Itoa(options.Port),
		"--events", strconv.Itoa(options.Events),
		"--append-rate", strconv.Itoa(options.AppendRate),
		"--append-every", strconv.FormatInt(cmp.Or(options.AppendEvery.Milliseconds(), 20), 10),
		"--body-size", strconv.Itoa(options.BodySize),
		"--groups", strings.Join(options.Groups, ","))
	cmd.Dir = dir
	stderr := &strings.Builder{}
	cmd.Stderr = stderr
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	responses, stopping := make(chan []byte), make(chan struct{})
	running, err := child.Start("the simulated hub", cmd, child.Stream{From: stdout, Line: func(line []byte) {
		select {
		case responses <- line:
		case <-stopping: // The server must not wait for a full pipe.
		}
	}})
	if err != nil {
		return nil, err
	}
	process := &Server{
		tb: tb, hub: options.Hub, host: cmp.Or(options.Host, "localhost"), stdin: stdin, responses: responses,
		exited: running.Exited(), stderr: stderr,
	}
	process.stop = sync.OnceValue(func() error {
		close(stopping)
		_ = stdin.Close()
		select {
		case <-running.Exited():
			return nil
		case <-time.After(responseTimeout):
			running.Kill()
			return fmt.Errorf("it did not stop within %v", responseTimeout)
		}
	})
	var ready struct{ Port int }
	if err := process.read(&ready); err != nil {
		return nil, errors.Join(fmt.Errorf("it did not start: %w", err), process.stop(),
			errors.New(strings.TrimSpace(stderr.String())))
	}
	process.port = ready.Port
	return process, nil
}

// Hub returns the event hub's name.
func (s *Server) Hub() string { return s.hub }

// Address returns the host and port that the server listens on.
func (s *Server) Address() string { return net.JoinHostPort(s.host, strconv.Itoa(s.port)) }

// ConnectionString returns a connection string for the namespace, without an EntityPath.
func (s *Server) ConnectionString() string {
	return "Endpoint=sb://" + s.Address() + ";SharedAccessKeyName=n;SharedAccessKey=k;UseDevelopmentEmulator=true"
}

// HubConnectionString returns a connection string whose EntityPath is the event hub.
func (s *Server) HubConnectionString() string {
	return s.ConnectionString() + ";EntityPath=" + s.hub
}

// Append appends generated events to a partition, or round-robin to all partitions if partition is "".
func (s *Server) Append(partition string, count int) {
	s.tb.Helper()
	command := map[string]any{"command": "append", "count": count}
	if partition != "" {
		command["partition"] = partition
	}
	s.call(command, nil)
}

// Grow increases the number of partitions to the given total.
func (s *Server) Grow(partitions int) {
	s.tb.Helper()
	s.call(map[string]any{"command": "grow", "partitions": partitions}, nil)
}

// Expire drops a partition's events before a sequence number, as Event Hubs does when their retention period ends.
func (s *Server) Expire(partition string, before int64) {
	s.tb.Helper()
	s.call(map[string]any{"command": "expire", "partition": partition, "before": before}, nil)
}

// Recreate deletes the event hub and creates it again, empty.
func (s *Server) Recreate(partitions int) {
	s.tb.Helper()
	s.call(map[string]any{"command": "recreate", "partitions": partitions}, nil)
}

// ReplaceKey simulates a key rotation: the server drops all connections and from then on accepts only the given key.
// Until the first call, it accepts any key.
func (s *Server) ReplaceKey(key string) {
	s.tb.Helper()
	s.call(map[string]any{"command": "key", "key": key}, nil)
}

// PartitionStats describes one partition.
type PartitionStats struct {
	ID string `json:"id"`
	// LastSequenceNumber is -1 when the partition is empty.
	LastSequenceNumber int64 `json:"last_sequence_number"`
	// Sent counts the events sent to receivers, including repeats.
	Sent int64 `json:"sent"`
	// Links counts the receivers that are attached now.
	Links int `json:"links"`
	// Steals counts the receivers that were disconnected by a receiver with an epoch.
	Steals int `json:"steals"`
}

// Stats returns the statistics of all partitions, ordered by ID.
func (s *Server) Stats() []PartitionStats {
	s.tb.Helper()
	var stats struct{ Partitions []PartitionStats }
	s.call(map[string]any{"command": "stats"}, &stats)
	return stats.Partitions
}

// Receiver describes an attached receiver.
type Receiver struct {
	Partition string `json:"partition"`
	Group     string `json:"group"`
	// Name is the client's instance id.
	Name string `json:"name"`
	// Epoch is the owner level, or nil if the receiver has none.
	Epoch *int64 `json:"epoch"`
}

// Receivers returns the attached receivers, in the order in which they attached.
func (s *Server) Receivers() []Receiver {
	s.tb.Helper()
	var attached struct{ Receivers []Receiver }
	s.call(map[string]any{"command": "receivers"}, &attached)
	return attached.Receivers
}

// Credit describes the flow control of a partition's receivers.
type Credit struct {
	// Left is the number of events that the server may still send to the attached receivers.
	Left int `json:"left"`
	// Grants counts how often a receiver has given credit.
	Grants int `json:"grants"`
}

// Credit returns the credit of a partition's receivers.
func (s *Server) Credit(partition string) Credit {
	s.tb.Helper()
	var credit Credit
	s.call(map[string]any{"command": "credit", "partition": partition}, &credit)
	return credit
}

// DetachLinks detaches every receiver with amqp:link:detach-forced, as Event Hubs does when it moves a partition, and
// returns their number. The SDK reattaches.
func (s *Server) DetachLinks() int {
	s.tb.Helper()
	var detached struct{ Links int }
	s.call(map[string]any{"command": "detach"}, &detached)
	return detached.Links
}

// Mute stops delivery to a partition's current receivers but keeps their links open. Later receivers are unaffected.
func (s *Server) Mute(partition string) {
	s.tb.Helper()
	s.call(map[string]any{"command": "mute", "partition": partition}, nil)
}

// DropConnections closes every connection without an AMQP close frame, and returns their number.
func (s *Server) DropConnections() int {
	s.tb.Helper()
	var dropped struct{ Connections int }
	s.call(map[string]any{"command": "drop"}, &dropped)
	return dropped.Connections
}

// Stop stops the server and waits for it to exit. It is safe to call more than once.
func (s *Server) Stop() {
	s.tb.Helper()
	err := s.stop()
	if said := s.stderr.String(); said != "" {
		s.tb.Logf("simulated hub stderr:\n%s", said)
	}
	if err != nil {
		s.tb.Fatalf("simulated hub: %v", err)
	}
}

// call sends a command and decodes the response into response, which may be nil.
func (s *Server) call(command map[string]any, response any) {
	s.tb.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	line, err := json.Marshal(command)
	if err == nil {
		_, err = s.stdin.Write(append(line, '\n'))
	}
	if err == nil {
		err = s.read(response)
	}
	if err != nil {
		s.tb.Fatalf("simulated hub: %s: %v", command["command"], err)
	}
}

// read waits for the next response and decodes it into response, which may be nil.
func (s *Server) read(response any) error {
	var line []byte
	select {
	case line = <-s.responses:
	case <-s.exited:
		return errors.New("the server has exited")
	case <-time.After(responseTimeout):
		return fmt.Errorf("no response within %v", responseTimeout)
	}
	var failure struct{ Error string }
	if err := json.Unmarshal(line, &failure); err != nil {
		return fmt.Errorf("malformed response: %q: %w", line, err)
	}
	if failure.Error != "" {
		return errors.New(failure.Error)
	}
	if response == nil {
		return nil
	}
	if err := json.Unmarshal(line, response); err != nil {
		return fmt.Errorf("unexpected response: %q: %w", line, err)
	}
	return nil
}
