package pgtest

import (
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/tenure-go/tenure/integration/testkit"
)

// PgBouncer starts PgBouncer in front of a server, in transaction pooling mode, and returns its host and port. It keeps
// no prepared statements, whatever its version. The test fails if it is not installed.
func PgBouncer(tb testing.TB, s *Server) (addr string) {
	tb.Helper()
	program, err := exec.LookPath("pgbouncer")
	if err != nil {
		program, err = exec.LookPath("/usr/sbin/pgbouncer") // Debian's location
	}
	if err != nil {
		tb.Fatal("needs Debian's package pgbouncer")
	}
	port, err := freePort()
	if err != nil {
		tb.Fatalf("pgtest: %v", err)
	}
	settings := filepath.Join(s.dir, "pgbouncer-"+port+".ini")
	err = s.write(settings, fmt.Sprintf(`[databases]
* = host=127.0.0.1 port=%s user=postgres
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = %s
unix_socket_dir =
auth_type = any
pool_mode = transaction
default_pool_size = 8
%s
`, s.port, port, withoutPreparedStatements(tb, program)))
	if err != nil {
		tb.Fatalf("pgtest: %v", err)
	}
	cmd := testkit.Command(program, settings)
	cmd.Dir = s.dir
	cmd.SysProcAttr.Credential = s.account
	log, err := cmd.StderrPipe()
	if err != nil {
		tb.Fatalf("pgtest: %v", err)
	}
	process, err := startChild("pgbouncer", cmd, log, "process up")
	if process != nil {
		tb.Cleanup(process.Kill)
	}
	if err != nil {
		tb.Fatalf("pgtest: %v", err)
	}
	return net.JoinHostPort("127.0.0.1", port)
}

// withoutPreparedStatements returns the setting that keeps PgBouncer from tracking prepared statements. It does that by
// default since 1.24. Before 1.21 it cannot, and has no such setting.
func withoutPreparedStatements(tb testing.TB, program string) string {
	tb.Helper()

	var minor int
	version, err := testkit.Command(program, "--version").Output()
	if err == nil {
		_, err = fmt.Sscanf(string(version), "PgBouncer 1.%d", &minor)
	}
	if err != nil {
		tb.Fatalf("pgtest: the version of PgBouncer is %q, want 1.x: %v", version, err)
	}

	if minor < 21 {
		return ""
	}

	return "max_prepared_statements = 0"
}
