package hubsim

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/tenure-go/tenure/integration/internal/node"
	"github.com/tenure-go/tenure/internal/testkit/child"
)

// answerTimeout bounds every wait for the server: its start with many events and each of its answers.
const answerTimeout = 30 * time.Second

// Server is a running server. Its methods fail the test when the server does not do what they ask, so they belong in
// the test's own goroutine; the connection strings may be asked for anywhere.
type Server struct {
	tb      Caller
	hub     string
	host    string
	port    int
	tlsHost string

	mu      sync.Mutex // one command at a time
	stdin   io.WriteCloser
	answers <-chan []byte
	exited  <-chan struct{}

	stop   func() error
	stderr *strings.Builder // complete once it has stopped
}

// Caller is the test that uses a server, or the command serve.
type Caller interface {
	Helper()
	Logf(format string, args ...any)
	Fatalf(format string, args ...any)
}

// Launch starts a server that runs until it is stopped or this process ends. It installs the server's packages first if
// need be. The error is [ErrNoNode] where there is no Node that can run it.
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

	cmd := exec.Command(program, "server.js",
		"--hub", options.Hub,
		"--partitions", strconv.Itoa(options.Partitions),
		"--host", cmp.Or(options.Host, "127.0.0.1"),
		"--port", strconv.Itoa(options.Port),
		"--events", strconv.Itoa(options.Events),
		"--append-rate", strconv.Itoa(options.AppendRate),
		"--body-size", strconv.Itoa(options.BodySize),
		"--groups", strings.Join(options.Groups, ","),
		"--cert", options.Cert,
		"--key", options.Key)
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
	answers, stopping := make(chan []byte), make(chan struct{})
	running, err := child.Start("the stand-in", cmd, child.Stream{From: stdout, Line: func(line []byte) {
		select {
		case answers <- line:
		case <-stopping: // The server must not wait for a full pipe.
		}
	}})
	if err != nil {
		return nil, err
	}
	process := &Server{
		tb: tb, hub: options.Hub, host: cmp.Or(options.Host, "localhost"), stdin: stdin, answers: answers,
		exited: running.Exited(), stderr: stderr,
	}
	process.stop = sync.OnceValue(func() error {
		close(stopping)
		_ = stdin.Close()
		select {
		case <-running.Exited():
			return nil
		case <-time.After(answerTimeout):
			running.Kill()
			return fmt.Errorf("it did not stop within %v", answerTimeout)
		}
	})
	var ready struct {
		Port    int
		TLSHost string `json:"tls_host"`
	}
	if err := process.read(&ready); err != nil {
		return nil, errors.Join(fmt.Errorf("it did not start: %w", err), process.stop(),
			errors.New(strings.TrimSpace(stderr.String())))
	}
	process.port, process.tlsHost = ready.Port, ready.TLSHost
	return process, nil
}

// Hub is the event hub's name.
func (s *Server) Hub() string { return s.hub }

// Address is the host and port that the server listens on.
func (s *Server) Address() string { return net.JoinHostPort(s.host, strconv.Itoa(s.port)) }

// TLSHost is the host whose port 5671 speaks TLS, or "" if no certificate was given.
func (s *Server) TLSHost() string { return s.tlsHost }

// ConnectionString is one of the namespace: it does not name the hub.
func (s *Server) ConnectionString() string {
	return "Endpoint=sb://" + s.Address() + ";SharedAccessKeyName=n;SharedAccessKey=k;UseDevelopmentEmulator=true"
}

// HubConnectionString is one of the hub: it names the hub as its EntityPath.
func (s *Server) HubConnectionString() string {
	return s.ConnectionString() + ";EntityPath=" + s.hub
}

// Append appends generated events to a partition, or in turn to all when the partition is "".
func (s *Server) Append(partition string, count int) {
	s.tb.Helper()
	command := map[string]any{"command": "append", "count": count}
	if partition != "" {
		command["partition"] = partition
	}
	s.call(command, nil)
}

// Grow adds partitions until the hub has so many.
func (s *Server) Grow(partitions int) {
	s.tb.Helper()
	s.call(map[string]any{"command": "grow", "partitions": partitions}, nil)
}

// Expire drops a partition's events before that sequence number, as the service does at the end of their retention.
func (s *Server) Expire(partition string, before int64) {
	s.tb.Helper()
	s.call(map[string]any{"command": "expire", "partition": partition, "before": before}, nil)
}

// Recreate deletes the hub and makes it again, without events, as an operator does.
func (s *Server) Recreate(partitions int) {
	s.tb.Helper()
	s.call(map[string]any{"command": "recreate", "partitions": partitions}, nil)
}

// ReplaceKey has the server accept only the connection strings of that key, as after a key was regenerated, and cuts
// every connection. Until then it accepts any.
func (s *Server) ReplaceKey(key string) {
	s.tb.Helper()
	s.call(map[string]any{"command": "key", "key": key}, nil)
}

// PartitionStats tells of one partition.
type PartitionStats struct {
	ID string `json:"id"`
	// LastSequenceNumber is -1 when the partition is empty.
	LastSequenceNumber int64 `json:"last_sequence_number"`
	// Sent counts events sent to receivers, each as often as it was sent.
	Sent int64 `json:"sent"`
	// Links counts the receivers that are attached now.
	Links int `json:"links"`
	// Steals counts the receivers that had to make way for one with an epoch.
	Steals int `json:"steals"`
}

// Stats tells of each partition, in the order of their ids.
func (s *Server) Stats() []PartitionStats {
	s.tb.Helper()
	var stats struct{ Partitions []PartitionStats }
	s.call(map[string]any{"command": "stats"}, &stats)
	return stats.Partitions
}

// Receiver is a receiver that is attached now.
type Receiver struct {
	Partition string `json:"partition"`
	Group     string `json:"group"`
	// Name is the client's instance id.
	Name string `json:"name"`
	// Epoch is the owner level, or nil if the receiver has none.
	Epoch *int64 `json:"epoch"`
}

// Receivers tells of each receiver, in the order in which they were attached.
func (s *Server) Receivers() []Receiver {
	s.tb.Helper()
	var attached struct{ Receivers []Receiver }
	s.call(map[string]any{"command": "receivers"}, &attached)
	return attached.Receivers
}

// DetachLinks ends the link of every receiver with amqp:link:detach-forced, as the service does when it moves a
// partition, and returns how many there were. The SDK attaches again.
func (s *Server) DetachLinks() int {
	s.tb.Helper()
	var detached struct{ Links int }
	s.call(map[string]any{"command": "detach"}, &detached)
	return detached.Links
}

// Mute has the links of a partition's receivers stay open and bring nothing more. Those that are opened later do.
func (s *Server) Mute(partition string) {
	s.tb.Helper()
	s.call(map[string]any{"command": "mute", "partition": partition}, nil)
}

// DropConnections cuts every connection without a word, and returns how many there were.
func (s *Server) DropConnections() int {
	s.tb.Helper()
	var dropped struct{ Connections int }
	s.call(map[string]any{"command": "drop"}, &dropped)
	return dropped.Connections
}

// Stop stops the server and waits for it. It may be called again.
func (s *Server) Stop() {
	s.tb.Helper()
	err := s.stop()
	if said := s.stderr.String(); said != "" {
		s.tb.Logf("stand-in, on stderr:\n%s", said)
	}
	if err != nil {
		s.tb.Fatalf("stand-in: %v", err)
	}
}

// call sends a command and decodes the answer into answer, which may be nil.
func (s *Server) call(command map[string]any, answer any) {
	s.tb.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	line, err := json.Marshal(command)
	if err == nil {
		_, err = s.stdin.Write(append(line, '\n'))
	}
	if err == nil {
		err = s.read(answer)
	}
	if err != nil {
		s.tb.Fatalf("stand-in: %s: %v", command["command"], err)
	}
}

// read waits for the next answer and decodes it into answer, which may be nil.
func (s *Server) read(answer any) error {
	var line []byte
	select {
	case line = <-s.answers:
	case <-s.exited:
		return errors.New("the server has ended")
	case <-time.After(answerTimeout):
		return fmt.Errorf("no answer within %v", answerTimeout)
	}
	var failure struct{ Error string }
	if err := json.Unmarshal(line, &failure); err != nil {
		return fmt.Errorf("not an answer: %q: %w", line, err)
	}
	if failure.Error != "" {
		return errors.New(failure.Error)
	}
	if answer == nil {
		return nil
	}
	if err := json.Unmarshal(line, answer); err != nil {
		return fmt.Errorf("not the answer expected: %q: %w", line, err)
	}
	return nil
}
