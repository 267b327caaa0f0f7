package member

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/child"
)

// Process is a member or a caller in a separate process.
type Process struct {
	*child.Process

	commands io.WriteCloser

	mu  sync.Mutex
	log []string
}

// Start runs a binary that calls [Run] first. One goroutine calls observe for each report, in order, until the process
// has exited.
func Start(binary string, config Config, observe func(Report)) (*Process, error) {
	p := &Process{}
	if err := p.start(binary, config, observe); err != nil {
		return nil, fmt.Errorf("start member %s: %w", config.OwnerID, err)
	}
	return p, nil
}

func (p *Process) start(binary string, config Config, observe func(Report)) error {
	encoded, err := json.Marshal(config)
	if err != nil {
		return err
	}
	reports, to, err := os.Pipe()
	if err != nil {
		return err
	}
	cmd := testkit.Command(binary)
	cmd.Env = append(os.Environ(), configEnv+"="+string(encoded))
	if p.commands, err = cmd.StdinPipe(); err != nil {
		return err
	}
	cmd.ExtraFiles = []*os.File{to}
	stderr, err := cmd.StderrPipe()
	if err != nil {
		return err
	}
	cmd.Stdout = cmd.Stderr
	p.Process, err = child.Start(config.OwnerID, cmd, child.Stream{From: stderr, Line: p.logged},
		child.Stream{From: reports, Line: func(line []byte) {
			var report Report
			if err := json.Unmarshal(line, &report); err != nil {
				panic(fmt.Sprintf("member %s reports %q: %v", config.OwnerID, line, err))
			}
			observe(report)
		}})
	_ = to.Close() // The process has its own copy.
	return err
}

func (p *Process) logged(line []byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.log = append(p.log, string(line))
}

// Commands for [Process.Send].
const (
	// StopEvents ends the stream.
	StopEvents = "stop events"

	// FailAll makes all handlers fail, as if a database were down. FailHalf makes the handlers of every other partition
	// fail after each checkpoint. Recover reverts both. NeverFail also disables random failures.
	FailAll   = "fail all"
	FailHalf  = "fail half"
	Recover   = "recover"
	NeverFail = "never fail"

	// ReportResources requests a report of the process's memory and goroutines.
	ReportResources = "report resources"

	// BlockLog makes each write to the log wait until UnblockLog.
	BlockLog   = "block log"
	UnblockLog = "unblock log"

	// ClockForward, followed by a duration, advances the clock that measures trust.
	ClockForward = "set clock forward by "
)

// Send sends a command to the process. If the process is paused, it runs the command when it resumes.
func (p *Process) Send(command string) { _, _ = io.WriteString(p.commands, command+"\n") }

// Log returns the last lines that the process logged, up to the given number.
func (p *Process) Log(lines int) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return strings.Join(p.log[max(0, len(p.log)-lines):], "\n")
}
