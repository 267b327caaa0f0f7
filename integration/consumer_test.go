package integration_test

import (
	"encoding/json"
	"fmt"
	"os"

	"github.com/tenure-go/tenure/integration/internal/tenurebin"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/child"
)

// logEntry is a log entry. Lines that are neither log entries nor events have only Line.
type logEntry struct {
	Level     string `json:"level"`
	Logger    string `json:"logger"`
	Message   string `json:"msg"`
	Partition string `json:"partition"`
	Error     string `json:"error"`

	// Start describes where a partition starts. It is "" for a checkpoint, whose position is in SequenceNumber.
	Start string `json:"start"`

	// SequenceNumber is the sequence number of a checkpoint.
	SequenceNumber int64 `json:"sequence_number"`

	Line string `json:"-"`
}

// consumerObserver receives what consumers print and log. It receives the lines of each output in order, but is called
// concurrently for different outputs and consumers.
type consumerObserver interface {
	Printed(consumer string, event tenurebin.Event)
	Logged(consumer string, entry logEntry)
	Exited(consumer string, status int)
}

// startConsumer starts "tenure consume" with JSON logs and name as its owner id. connectionString names an event hub;
// it is empty if the arguments name another source.
func startConsumer(
	name, binary, connectionString string, arguments []string, observer consumerObserver,
) (*child.Process, error) {
	cmd := testkit.Command(binary,
		append([]string{"consume", "--owner-id", name, "--log-format", "json"}, arguments...)...)
	cmd.Env = os.Environ()
	if connectionString != "" {
		cmd.Env = append(cmd.Env, "EVENTHUB_CONNECTION_STRING="+connectionString)
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return nil, fmt.Errorf("start %s: %w", name, err)
	}
	stderr, err := cmd.StderrPipe()
	if err != nil {
		return nil, fmt.Errorf("start %s: %w", name, err)
	}
	c, err := child.Start(name, cmd, child.Stream{From: stdout, Line: func(line []byte) {
		var event tenurebin.Event
		if err := json.Unmarshal(line, &event); err != nil {
			observer.Logged(name, logEntry{Line: string(line)})
			return
		}
		observer.Printed(name, event)
	}}, child.Stream{From: stderr, Line: func(line []byte) {
		var entry logEntry
		if err := json.Unmarshal(line, &entry); err != nil {
			entry = logEntry{}
		}
		entry.Line = string(line)
		observer.Logged(name, entry)
	}})
	if err != nil {
		return nil, err
	}
	go func() { observer.Exited(name, c.Wait()) }()
	return c, nil
}
