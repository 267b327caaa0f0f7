package pgtest

import (
	"bytes"
	"fmt"
	"os/exec"
)

// Dump returns a backup of a database, from pg_dump.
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

// Restore replaces the tables of a database by those of a dump, in one transaction. After an error, such as a deadlock
// with a running transaction, nothing has changed.
func (s *Server) Restore(database string, dump []byte) error {
	cmd := s.command("pg_restore", "--clean", "--if-exists", "--single-transaction", "--dbname", s.URL(database))
	cmd.Stdin = bytes.NewReader(dump)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("pg_restore: %w\n%s", err, out)
	}
	return nil
}

// NewCopy creates a server from a base backup of this one, and starts it. It receives no later changes. The caller
// closes it.
func (s *Server) NewCopy() (*Server, error) {
	return create(func(restored *Server) *exec.Cmd {
		return restored.command("pg_basebackup", "--dbname", s.replicationURL(), "--pgdata", restored.data(),
			"--checkpoint=fast", "--no-sync")
	})
}

// Lag keeps a standby from receiving further changes, as a broken network does.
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
