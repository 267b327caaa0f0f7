package supervise

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/tenure-go/tenure/cmd/tenure/internal/supervise/guard"
)

// Check runs the program of Options.CheckPath, and returns an error unless it exits with status 0. The error includes
// the end of its output. ctx must have a deadline.
//
// The program's process group is killed when ctx is canceled or this process dies. The guard enforces the deadline even
// if this process is stopped.
func (s *Supervisor) Check(ctx context.Context) error {
	s.checking.Lock()
	defer s.checking.Unlock()

	// A member does not wait for a call that it has canceled. So we may be closed already, and must not start a guard.
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}

	reader, writer, err := os.Pipe()
	if err != nil {
		return fmt.Errorf("make a pipe: %w", err)
	}

	tail := newLastLines()
	var reading sync.WaitGroup
	reading.Go(func() {
		defer close(tail.read)

		copyLines(reader, tail.add)
	})

	// Closing the reader ends the goroutine even if a daemon has left the process group and keeps the pipe open.
	defer reading.Wait()
	defer reader.Close() //nolint:errcheck // It was only read.

	// As for a worker, learn the secrets both before and after the program reads them.
	s.secrets.Reread()
	err = s.runCheck(ctx, writer)
	if err == nil {
		return nil
	}

	s.secrets.Reread()
	return errors.New(tail.explain(s.options.CheckArgs[0]+": "+err.Error(), s.secrets))
}

// runCheck runs the check's program until its process group has exited. It closes output, which receives the program's
// standard output and standard error.
func (s *Supervisor) runCheck(ctx context.Context, output *os.File) error {
	defer output.Close() //nolint:errcheck // Only the program writes to it.

	// A check has no use for a worker's descriptors 3 and 4.
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return err //nolint:wrapcheck // It names the file.
	}
	defer null.Close() //nolint:errcheck // Likewise.

	deadline, _ := ctx.Deadline()
	remaining := func() time.Duration { return time.Until(deadline) }

	process, err := s.checkGuard.Start(nil, [...]*os.File{output, output, null, null}, remaining)
	if err != nil {
		return err
	}

	awaitCheck(ctx, process)

	// The guard's error would blame the lease.
	if remaining() <= 0 {
		return errors.New("killed at its time limit")
	}

	return process.Err()
}

// awaitCheck waits until the process group of a check has exited, and kills it if ctx is canceled first.
func awaitCheck(ctx context.Context, process *guard.Process) {
	defer context.AfterFunc(ctx, process.Kill)()

	// If we die, the guard gives a running worker time to finish, but kills a draining one immediately.
	select {
	case <-process.Started():
		process.Drain()
	case <-process.Done():
	}

	<-process.Done()
}
