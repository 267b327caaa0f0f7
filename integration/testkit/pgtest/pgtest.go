// Package pgtest starts Postgres servers for tests.
//
// It is for Tenure's own tests, and is not a supported API.
package pgtest

import (
	"bytes"
	"database/sql"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"testing"

	_ "github.com/jackc/pgx/v5/stdlib" // registers the driver "pgx"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/child"
)

// Server is a Postgres server on this machine. Its user is "postgres" and needs no password.
type Server struct {
	dir, binaries, port string
	account             *syscall.Credential
	process             *child.Process
	databases           int
	mu                  sync.Mutex
}

// ErrNone means that Postgres is not installed.
var ErrNone = errors.New("needs the programs of Postgres 14 or later, such as Debian's package postgresql")

// New creates and starts a server with an empty database. The caller must close it.
func New() (*Server, error) {
	return create(func(s *Server) *exec.Cmd {
		return s.command("initdb", "--auth=trust", "--username=postgres", "--no-sync", "--pgdata", s.data())
	})
}

// create starts a server after initializing its data directory with the command that fill returns.
func create(fill func(s *Server) *exec.Cmd) (*Server, error) {
	s := &Server{}
	if path, err := exec.LookPath("postgres"); err == nil {
		if path, err = filepath.EvalSymlinks(path); err != nil { // The other binaries may not be linked.
			return nil, fmt.Errorf("find the programs of Postgres: %w", err)
		}
		s.binaries = filepath.Dir(path)
	} else if found, _ := filepath.Glob("/usr/lib/postgresql/1[4-9]/bin"); len(found) > 0 { // Debian's location
		s.binaries = found[len(found)-1]
	} else {
		return nil, ErrNone
	}
	var err error
	if s.dir, err = os.MkdirTemp("", "pgtest-"); err != nil {
		return nil, fmt.Errorf("create a directory: %w", err)
	}
	if err := s.init(fill); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

func (s *Server) init(fill func(s *Server) *exec.Cmd) error {
	if err := s.dropRoot(); err != nil {
		return err
	}
	create := fill(s)
	if out, err := create.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", filepath.Base(create.Path), err, out)
	}

	// The machine does not crash. Unlike a flag, this file can be overridden with ALTER SYSTEM.
	file := filepath.Join(s.data(), "postgresql.conf")
	settings, err := os.ReadFile(file)
	if err != nil {
		return err
	}

	if err := s.write(file, string(settings)+"fsync = off\n"); err != nil {
		return err
	}

	if s.port, err = freePort(); err != nil {
		return err
	}
	return s.Start()
}

func freePort() (string, error) {
	free, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", fmt.Errorf("find a port: %w", err)
	}
	_, port, _ := net.SplitHostPort(free.Addr().String())
	if err := free.Close(); err != nil {
		return "", fmt.Errorf("find a port: %w", err)
	}
	return port, nil
}

// dropRoot makes the server run as another user if this process is root, because Postgres refuses to run as root.
func (s *Server) dropRoot() error {
	if os.Getuid() != 0 {
		return nil
	}
	account, err := user.Lookup("nobody")
	if err != nil {
		return fmt.Errorf("find a user for Postgres: %w", err)
	}
	uid, _ := strconv.ParseUint(account.Uid, 10, 32) // On Unix, both are numbers.
	gid, _ := strconv.ParseUint(account.Gid, 10, 32)
	s.account = &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}
	return os.Chown(s.dir, int(uid), int(gid))
}

// write writes a file that only the server's user can read.
func (s *Server) write(path, text string) error {
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		return err
	}
	if s.account == nil {
		return nil
	}
	return os.Chown(path, int(s.account.Uid), int(s.account.Gid))
}

// Programs returns the folder with the server's programs, such as psql.
func (s *Server) Programs() string { return s.binaries }

func (s *Server) data() string { return filepath.Join(s.dir, "data") }

func (s *Server) command(name string, args ...string) *exec.Cmd {
	cmd := testkit.Command(filepath.Join(s.binaries, name), args...)
	cmd.Dir = s.dir
	cmd.SysProcAttr.Credential = s.account
	cmd.Env = append(os.Environ(), "LC_ALL=C")
	return cmd
}

// Start restarts the server after [Server.Crash] or [Server.Stop], and waits until it accepts connections. For a
// standby, it also waits until replication has started.
func (s *Server) Start() error {
	cmd := s.command("postgres", "-D", s.data(), "-p", s.port, "-c", "listen_addresses=127.0.0.1",
		"-c", "unix_socket_directories=", "-c", "max_connections=300", "-c", "wal_retrieve_retry_interval=100ms")
	log, err := cmd.StderrPipe()
	if err != nil {
		return fmt.Errorf("start Postgres: %w", err)
	}
	awaited := []string{"ready to accept"}
	if _, err := os.Stat(s.standbySignal()); err == nil {
		awaited = append(awaited, "started streaming WAL")
	}
	s.process, err = startChild("postgres", cmd, log, awaited...)
	return err
}

// startChild starts a process and waits until it has logged all awaited texts.
func startChild(name string, cmd *exec.Cmd, log io.Reader, awaited ...string) (*child.Process, error) {
	ready, last := make(chan struct{}), []byte(nil)
	process, err := child.Start(name, cmd, child.Stream{From: log, Line: func(line []byte) {
		last = line
		if len(awaited) == 0 {
			return
		}
		awaited = slices.DeleteFunc(awaited, func(text string) bool { return bytes.Contains(line, []byte(text)) })
		if len(awaited) == 0 {
			close(ready)
		}
	}})
	if err != nil {
		return nil, err
	}
	select {
	case <-ready:
		return process, nil
	case <-process.Exited():
		return process, fmt.Errorf("%s exited: %s", name, last)
	}
}

// Crash kills the server, which loses everything that is not durable.
func (s *Server) Crash() error {
	err := s.process.Signal(syscall.SIGQUIT) // an "immediate shutdown", which also stops the server's child processes
	s.process.Wait()
	return err
}

// Close stops the server and deletes its files.
func (s *Server) Close() error {
	if s.process != nil {
		_ = s.process.Signal(syscall.SIGQUIT) // It may have exited.
		s.process.Wait()
	}
	return os.RemoveAll(s.dir)
}

// Addr returns the server's host and port.
func (s *Server) Addr() string { return net.JoinHostPort("127.0.0.1", s.port) }

// URL returns the connection URL of a database.
func (s *Server) URL(database string) string { return URL(s.Addr(), database) }

// URL returns the connection URL of a database at addr, the host and port of a server or of a proxy in front of it.
func URL(addr, database string) string {
	return "postgres://postgres@" + addr + "/" + database + "?sslmode=disable"
}

// NewDatabase creates a database and returns its name.
func (s *Server) NewDatabase() (string, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.databases++
	name := fmt.Sprintf("test%d", s.databases)
	return name, s.exec("create database " + name)
}

// Open returns a connection pool that is closed when the test ends.
func Open(tb testing.TB, url string) *sql.DB {
	tb.Helper()
	db, err := sql.Open("pgx", url)
	if err != nil {
		tb.Fatalf("pgtest: %v", err)
	}
	tb.Cleanup(func() { _ = db.Close() })
	return db
}

// shared is the server that [Shared] returns.
var shared struct {
	start  sync.Once
	server *Server
	err    error
}

// Shared returns a server that all tests of a package share. It fails the test if Postgres is not installed. The
// package's TestMain must call [CloseShared].
func Shared(tb testing.TB) *Server {
	tb.Helper()
	shared.start.Do(func() { shared.server, shared.err = New() })
	if shared.err != nil {
		tb.Fatalf("pgtest: %v", shared.err)
	}
	return shared.server
}

// CloseShared stops the server that [Shared] started, if any.
func CloseShared() error {
	if shared.server == nil {
		return nil
	}
	return shared.server.Close()
}

// Python returns an interpreter that can import psycopg.
func Python(tb testing.TB) string {
	tb.Helper()
	for _, path := range []string{"python3", "/usr/bin/python3"} {
		if testkit.Command(path, "-c", "import psycopg").Run() == nil {
			return path
		}
	}

	tb.Fatal("no python3 can import psycopg (on Debian, install python3-psycopg)")
	return ""
}
