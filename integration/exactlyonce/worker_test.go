//go:build integration

package exactlyonce_test

import (
	"database/sql"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/consumer/exactlyonce"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/child"
	"github.com/tenure-go/tenure/integration/testkit/pgtest"
)

// The documented worker recipe inserts each line once, even though one worker is killed and another is replaced while
// paused. The workers receive no checkpoint, as if they had died before reporting one. They also read a table outside a
// transaction, which is a common addition to the recipe.
func TestWorker_InsertsEachLineOnce(t *testing.T) {
	t.Parallel()
	server := pgtest.Shared(t)
	for name, connect := range map[string]func(t *testing.T) (addr string){
		"directly":         func(*testing.T) string { return server.Addr() },
		"behind PgBouncer": func(t *testing.T) string { t.Helper(); return pgtest.PgBouncer(t, server) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			insertLines(t, server, connect(t))
		})
	}
}

// recipe is a database and a file for workers that follow the recipe.
type recipe struct {
	t                   *testing.T
	interpreter, script string
	database            string
	db                  *sql.DB
	lines, reports      *os.File
	written             int
}

func newRecipe(t *testing.T, server *pgtest.Server) *recipe {
	t.Helper()
	interpreter := pgtest.Python(t)
	name, err := server.NewDatabase()
	require.NoError(t, err)
	db := pgtest.Open(t, server.URL(name))
	_, err = db.ExecContext(t.Context(), exactlyonce.Schema+`;
		create table lines (partition text, number bigint, line text)`)
	require.NoError(t, err)
	folder := t.TempDir()
	text, err := os.ReadFile("../../docs/workers/exactly_once.py")
	require.NoError(t, err)
	const insert = "        if number >= handled:\n"
	require.Contains(t, string(text), insert)
	script := filepath.Join(folder, "worker.py")
	require.NoError(t, os.WriteFile(script, []byte(strings.Replace(string(text), insert,
		insert+`            db.execute("select count(*) from lines where line = %s", (line,))`+"\n", 1)), 0o600))
	lines, err := os.Create(filepath.Join(folder, "a"))
	require.NoError(t, err)
	t.Cleanup(func() { _ = lines.Close() })
	reports, err := os.Create(filepath.Join(folder, "reports"))
	require.NoError(t, err)
	t.Cleanup(func() { _ = reports.Close() })
	return &recipe{
		t: t, interpreter: interpreter, script: script, database: name, db: db, lines: lines, reports: reports,
	}
}

func (r *recipe) write() {
	_, err := r.lines.WriteString("one\ntwo\nthree\n")
	require.NoError(r.t, err)
	r.written += 3
}

func (r *recipe) start(addr string) *child.Process {
	cmd := testkit.Command(r.interpreter, r.script)
	cmd.Env = append(os.Environ(), "DATABASE_URL="+pgtest.URL(addr, r.database), "EVENTS="+filepath.Dir(r.script),
		"TENURE_WORKER_PARTITION=a", "TENURE_WORKER_GROUP=local/lines/insert")
	cmd.ExtraFiles, cmd.Stderr = []*os.File{r.reports}, os.Stderr
	worker, err := child.Start("worker", cmd)
	require.NoError(r.t, err)
	r.t.Cleanup(worker.Kill)
	return worker
}

func (r *recipe) awaitAll() {
	require.Eventually(r.t, func() bool {
		return count(r.t, r.db, `select count(distinct number) from lines`) == r.written
	}, time.Minute, 10*time.Millisecond)
}

func insertLines(t *testing.T, server *pgtest.Server, addr string) {
	t.Helper()
	r := newRecipe(t, server)
	r.write()
	first := r.start(addr)
	r.awaitAll()
	first.Kill()
	r.write()
	second := r.start(addr)
	r.awaitAll()
	third := r.start(addr)
	require.Eventually(t, func() bool { // The third has replaced the second.
		r.write()
		r.awaitAll()
		select {
		case <-second.Exited():
			return true
		default:
			return false
		}
	}, time.Minute, 10*time.Millisecond)
	r.write()
	r.awaitAll()
	third.Kill()
	require.Equal(t, r.written, count(t, r.db, `select count(*) from lines`))
}

// A backup from the worker's own run is restored while it keeps running. The worker exits without a write, so that
// "tenure run" starts another one, which inserts the missing lines.
func TestWorker_FillsGapAfterRestore(t *testing.T) {
	t.Parallel()
	server := pgtest.Shared(t)
	for name, moreLines := range map[string]bool{"lines follow": true, "no line follows": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newRecipe(t, server)
			r.write()
			worker := r.start(server.Addr())
			r.awaitAll()
			_, err := r.db.ExecContext(t.Context(), `create table old_part as table tenure_part;
				create table old_lines as table lines`)
			require.NoError(t, err)
			r.write()
			r.awaitAll()
			_, err = r.db.ExecContext(t.Context(), `truncate tenure_part, lines; insert into lines table old_lines;
				insert into tenure_part overriding system value table old_part`) // in one transaction
			require.NoError(t, err)
			if moreLines {
				r.write()
			}
			select {
			case <-worker.Exited():
			case <-time.After(time.Minute):
				require.Fail(t, "the worker has not noticed the restore")
			}
			require.Equal(t, 3, count(t, r.db, `select count(*) from lines`))

			r.start(server.Addr())
			r.awaitAll()
			require.Equal(t, r.written, count(t, r.db, `select count(*) from lines`))
		})
	}
}
