package pgtest

import (
	"database/sql"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
)

// NewStandby creates and starts a streaming replica of s. The caller must close it.
func (s *Server) NewStandby() (*Server, error) {
	return create(func(standby *Server) *exec.Cmd {
		return standby.command("pg_basebackup", "--dbname", s.replicationURL(), "--pgdata", standby.data(),
			"--checkpoint=fast", "--no-sync", "--write-recovery-conf")
	})
}

// AwaitStandby enables synchronous replication, so that a failover loses no acknowledged COMMIT. Standbys that are
// created later inherit the setting, and apply it once they are promoted.
func (s *Server) AwaitStandby() error {
	if err := s.exec(`alter system set synchronous_standby_names = '*'`); err != nil {
		return err
	}
	return s.exec(`select pg_reload_conf()`)
}

// Stop shuts the server down cleanly. When it returns, the standbys have received all changes.
func (s *Server) Stop() error {
	err := s.process.Signal(syscall.SIGINT) // a "fast shutdown"
	s.process.Wait()
	return err
}

// Promote makes a standby a primary.
func (s *Server) Promote() error { return s.exec(`select pg_promote()`) }

// StartAsStandbyOf restarts the server after [Server.Stop], as a standby of the newly promoted primary.
func (s *Server) StartAsStandbyOf(primary *Server) error {
	settings, err := os.OpenFile(filepath.Join(s.data(), "postgresql.auto.conf"), os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(settings, "primary_conninfo = '%s'\n", primary.replicationURL())
	if closed := settings.Close(); err == nil {
		err = closed
	}
	if err != nil {
		return err
	}
	if err := s.write(s.standbySignal(), ""); err != nil {
		return err
	}
	return s.Start()
}

// standbySignal returns the path of the file that makes the server a standby.
func (s *Server) standbySignal() string { return filepath.Join(s.data(), "standby.signal") }

func (s *Server) replicationURL() string { return "postgres://postgres@" + s.Addr() }

func (s *Server) exec(statement string) error {
	db, err := sql.Open("pgx", s.URL("postgres"))
	if err != nil {
		return err
	}
	defer func() { _ = db.Close() }()
	_, err = db.Exec(statement)
	return err
}
