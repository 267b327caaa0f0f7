package pgtest

import (
	"bytes"
	"fmt"
	"os/exec"
)

// Dump returns a pg_dump backup of a database.
func (s *Server) Dump(database string) ([]byte, error) {
	var problems bytes.Buffer
	cmd := s.command("pg_dump", "--format=custom", "--dbname", s.URL(database))
	cmd.Stderr = &problems
	dump, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("pg_dump: %w\n%s", err, &problems)
	}
	return dump, nil
}

// Restore restores a database's tables from a dump, in one transaction. If it fails, for example by deadlocking with a
// running transaction, nothing has changed.
func (s *Server) Restore(database string, dump []byte) error {
	cmd := s.command("pg_restore", "--clean", "--if-exists", "--single-transaction", "--dbname", s.URL(database))
	cmd.Stdin = bytes.NewReader(dump)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("pg_restore: %w\n%s", err, out)
	}
	return nil
}

// NewCopy starts a new server from a base backup of s. The copy receives no later changes. The caller must close it.
func (s *Server) NewCopy() (*Server, error) {
	return create(func(restored *Server) *exec.Cmd {
		return restored.command("pg_basebackup", "--dbname", s.replicationURL(), "--pgdata", restored.data(),
			"--checkpoint=fast", "--no-sync")
	})
}

// Lag stops a standby from receiving further changes, as a network partition would.
func (s *Server) Lag() error {
	if err := s.exec(`alter system set primary_conninfo = ''`); err != nil {
		return err
	}
	return s.exec(`select pg_reload_conf()`)
}

// IgnoreStandby undoes [Server.AwaitStandby].
func (s *Server) IgnoreStandby() error {
	if err := s.exec(`alter system reset synchronous_standby_names`); err != nil {
		return err
	}
	return s.exec(`select pg_reload_conf()`)
}
