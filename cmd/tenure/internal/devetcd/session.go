package devetcd

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/url"
	"os"
	"os/exec"
	"syscall"
	"time"

	"github.com/gofrs/flock"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/internal/background"
)

const (
	lockInterval  = 20 * time.Millisecond
	watchInterval = 500 * time.Millisecond
	openTimeout   = time.Minute
)

// Session is a client of the directory's server. While a session is open, the server runs, and is restarted if it is
// killed.
type Session struct {
	folder  folder
	command []string
	log     *zap.Logger
	lock    *flock.Flock // "clients", shared

	stopWatching func()
}

// Open opens a session. It starts the directory's server if needed, and returns once the server responds. The session
// outlives ctx. command is a command line that calls [Serve] for the same directory.
func Open(ctx context.Context, dir string, command []string, log *zap.Logger) (*Session, error) {
	s := &Session{folder: folder(dir), command: command, log: log, lock: folder(dir).lock("clients")}
	if err := s.connect(ctx); err != nil {
		return nil, errors.Join(err, s.lock.Unlock())
	}

	s.stopWatching = background.Start(context.Background(), s.watch)
	return s, nil
}

// connect locks "clients", which keeps the server running, and returns when a server is up. It creates the directory
// and starts a server if necessary.
func (s *Session) connect(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, openTimeout)
	defer cancel()

	if err := s.folder.create(); err != nil {
		return err
	}

	// Lock before looking for a server: one that is shutting down holds the lock until it has exited.
	clients := s.folder.lock("clients")
	if _, err := clients.TryRLockContext(ctx, lockInterval); err != nil {
		return fmt.Errorf("the --dev data directory cannot be used, or its last etcd does not end: %w", err)
	}

	// The file of a previous lock may have been removed with the directory.
	_ = s.lock.Unlock()
	s.lock = clients

	var exited <-chan error // from the server that this call started; nil if it started none
	for !s.isServerUp(ctx) {
		var err error
		switch {
		case exited == nil && s.folder.isFree():
			exited, err = s.spawn()
		case len(exited) > 0:
			// A nil error means that the server yielded to another one, which may have exited since.
			err = <-exited
			exited = nil
		}

		if err != nil {
			return err
		}

		if !background.Pause(ctx, lockInterval) {
			return fmt.Errorf("the --dev etcd in %s does not respond (its log: %s): %w",
				s.folder, s.folder.logFile(), ctx.Err())
		}
	}

	return nil
}

// Endpoint returns the server's client URL.
func (s *Session) Endpoint() string {
	endpoint := url.URL{Scheme: "unix", Path: s.folder.socket()}
	return endpoint.String()
}

// Close closes the session. The server exits by itself once it has no clients. Close is idempotent.
func (s *Session) Close() error {
	s.stopWatching()
	if err := s.lock.Unlock(); err != nil {
		return fmt.Errorf("unlock the --dev data directory: %w", err)
	}

	return nil
}

// watch restarts the server whenever it exits.
func (s *Session) watch(ctx context.Context) {
	for background.Pause(ctx, watchInterval) {
		if s.isServerUp(ctx) {
			continue
		}

		s.log.Warn("dev etcd ended, restarting it", zap.String("dir", string(s.folder)))

		if _, err := os.Stat(string(s.folder)); errors.Is(err, fs.ErrNotExist) {
			// Give the old server time to notice and exit.
			background.Pause(ctx, watchInterval)
		}

		if err := s.connect(ctx); err != nil && ctx.Err() == nil {
			s.log.Error("dev etcd restart failed (will retry)", zap.Error(err))
		}
	}
}

// isServerUp reports whether a server accepts connections.
func (s *Session) isServerUp(ctx context.Context) bool {
	connection, err := (&net.Dialer{}).DialContext(ctx, "unix", s.folder.socket())
	if err != nil {
		return false
	}

	return connection.Close() == nil
}

// spawn starts the server as a detached process. It has its own session and no terminal, and does not inherit this
// process's standard I/O, working directory or secrets. When the server exits, the channel receives its error or nil.
func (s *Session) spawn() (<-chan error, error) {
	log, err := os.OpenFile(s.folder.logFile(), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open the --dev etcd's log: %w", err)
	}
	defer log.Close() //nolint:errcheck // The child has its own copy.

	command := exec.Command(s.command[0], s.command[1:]...) //nolint:noctx // The server outlives this process.
	command.Dir = string(s.folder)

	// This process's environment may contain a connection string, and the server may outlive this process.
	command.Env = []string{"GOCOVERDIR=" + os.Getenv("GOCOVERDIR")}
	command.Stdout = log
	command.Stderr = log

	// In its own session, the server gets no signals from this terminal or process group.
	command.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := command.Start(); err != nil {
		return nil, fmt.Errorf("start the --dev etcd: %w", err)
	}

	s.log.Info("dev etcd started", zap.String("dir", string(s.folder)), zap.Int("pid", command.Process.Pid))

	exited := make(chan error, 1)

	// Nothing waits for this goroutine: it runs as long as the server, which may outlive this process.
	go func() {
		err := command.Wait()
		if err != nil {
			err = fmt.Errorf("the --dev etcd did not start: %w (its log ends with: %s)", err, s.lastLogLine())
		}

		exited <- err
	}()

	return exited, nil
}

// lastLogLine returns the last line of the server's log, which is its error.
func (s *Session) lastLogLine() string {
	raw, _ := os.ReadFile(s.folder.logFile())
	raw = bytes.TrimSpace(raw)
	return string(raw[bytes.LastIndexByte(raw, '\n')+1:])
}
