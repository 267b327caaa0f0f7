// Package child runs child processes for tests and reads their output.
//
// It is for Tenure's own tests, and is not a supported API.
package child

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync"
)

// Process is a running process.
type Process struct {
	name   string
	cmd    *exec.Cmd
	exited chan struct{}
}

// Stream is one output of a process, such as its stderr. Line is called for each complete line, in order. A partial
// line, which a killed process may leave, is discarded.
type Stream struct {
	From io.Reader
	Line func([]byte)
}

// Start starts a command from testkit.Command in its own process group, so that it does not receive a terminal's
// Ctrl-C.
func Start(name string, cmd *exec.Cmd, streams ...Stream) (*Process, error) {
	cmd.SysProcAttr.Setpgid = true
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("start %s: %w", name, err)
	}
	p := &Process{name: name, cmd: cmd, exited: make(chan struct{})}
	var reading sync.WaitGroup
	for _, s := range streams {
		reading.Go(func() {
			for lines := bufio.NewReader(s.From); ; {
				line, err := lines.ReadBytes('\n')
				if err != nil {
					return
				}
				s.Line(line[:len(line)-1])
			}
		})
	}
	go func() {
		defer close(p.exited)
		reading.Wait()
		_ = cmd.Wait() // The result is in ProcessState.
	}()
	return p, nil
}

// PID returns the process's id.
func (p *Process) PID() int { return p.cmd.Process.Pid }

// Name returns the name that was passed to [Start].
func (p *Process) Name() string { return p.name }

// Signal sends a signal. It returns an error if the process has exited.
func (p *Process) Signal(signal os.Signal) error {
	if err := p.cmd.Process.Signal(signal); err != nil {
		return fmt.Errorf("signal %s: %w", p.name, err)
	}
	return nil
}

// Kill kills the process, even if it is paused, and waits for it. Calling it again has no effect.
func (p *Process) Kill() {
	_ = p.cmd.Process.Kill() // fails if it has exited
	<-p.exited
}

// Wait waits until the process has exited and all its lines have been handled, and returns the exit code.
func (p *Process) Wait() int {
	<-p.exited
	return p.cmd.ProcessState.ExitCode()
}

// Exited returns a channel that is closed when the process has exited and all its lines have been handled.
func (p *Process) Exited() <-chan struct{} { return p.exited }
