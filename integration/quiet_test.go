//go:build integration

package integration_test

import (
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/consumer/exactlyonce"
	"github.com/tenure-go/tenure/integration/internal/build"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/internal/tenurebin"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/child"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/pgtest"
)

// A user who sees warnings in a healthy program learns to ignore them. So the examples and the documented workers log
// none through a start, a join and a clean stop, except these, by program.
var intendedWarnings = map[string]string{
	// That is what the example shows.
	"fencing": "partition lost",
}

// No program can help it if the test's machine is overloaded, and its first requests take more than a second.
var overloadWarnings = []string{"starved of CPU", "etcd does not respond yet", "lease not granted (will retry)"}

// Some examples log text, and some JSON.
var warningOrError = regexp.MustCompile(`(?m)^.*(\s(WARN|ERROR)\s|"level":"(warn|error)").*$`)

//nolint:tparallel // Examples that read the hub would disconnect each other.
func TestExamples_LogNoWarnings(t *testing.T) {
	t.Parallel()
	services := startQuietServices(t)

	examples, err := os.ReadDir("../examples")
	require.NoError(t, err)

	for _, example := range examples {
		if !example.IsDir() {
			continue
		}

		name := example.Name()
		if name == "kafka" {
			// It is a module of its own, and needs a broker.
			continue
		}

		t.Run(name, func(t *testing.T) {
			program, err := build.Command("examples/" + name)
			require.NoError(t, err)

			p := services.newPlay(t, name)
			switch name {
			case "fencing":
				p.finish(p.start(program))
			case "invoices":
				p.finish(p.start(program), p.start(program))
			case "chat":
				p.startJoinAndStop("/ownership/", []string{program, "a", "0"}, []string{program, "b", "0"})
			case "lock":
				p.startJoinAndStop("/labels/", []string{program}, []string{program})
			case "processor":
				// There is no join: an SDK's Processor takes its share without asking, and the former owner rightly warns.
				process := p.start(program)
				p.awaitHolders("/ownership/", 1)
				require.NoError(t, process.Signal(syscall.SIGTERM))
				p.finish(process)
			case "deadletters":
				// It has only one partition. With OnSkip, each skip is rightly a warning.
				process := p.start(program, "transaction")
				p.awaitHolders("/checkpoint/", 1)
				require.NoError(t, process.Signal(syscall.SIGTERM))
				p.finish(process)
			case "tenants":
				require.NoError(t, os.WriteFile(filepath.Join(p.dir, "tenants.txt"), []byte("acme\nglobex\n"), 0o600))
				fallthrough
			default:
				p.startJoinAndStop("/ownership/", []string{program}, []string{program})
			}
		})
	}
}

func TestWorkers_LogNoWarnings(t *testing.T) {
	t.Parallel()
	services := startQuietServices(t)

	_, err := pgtest.Open(t, services.database).ExecContext(t.Context(),
		exactlyonce.Schema+`; create table lines (partition text, number bigint, line text)`)
	require.NoError(t, err)

	folder, err := filepath.Abs("../docs/workers")
	require.NoError(t, err)
	workers, err := os.ReadDir(folder)
	require.NoError(t, err)

	for _, worker := range workers {
		if worker.Name() == "README.md" {
			continue
		}

		t.Run(worker.Name(), func(t *testing.T) {
			t.Parallel()
			p := services.newPlay(t, worker.Name())
			for _, id := range []string{"a", "b"} {
				require.NoError(t, os.WriteFile(filepath.Join(p.dir, id), []byte("one\ntwo\n"), 0o600))
			}

			run := []string{tenurebin.Path(t), "run", "--group", "orders/billing", "--partition-ids", "a,b"}
			script := filepath.Join(folder, worker.Name())

			switch worker.Name() {
			case "job.sh":
				run = append(run, "--on-exit", "finish", "--interruptible", "--", script)
				p.finish(p.start(run...), p.start(run...))
			case "exactly_once.py":
				run = append(run, "--", pgtest.Python(t), script)
				p.startJoinAndStop("/ownership/", run, run)
			default:
				run = append(run, "--", script)
				p.startJoinAndStop("/ownership/", run, run)
			}
		})
	}
}

// quietServices are all that the programs need.
type quietServices struct {
	etcd                       *etcdtest.Cluster
	hub, database, destination string
}

func startQuietServices(t *testing.T) *quietServices {
	t.Helper()
	postgres, err := pgtest.New()
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, postgres.Close()) })

	destination := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	t.Cleanup(destination.Close)

	return &quietServices{
		etcd:        etcdtest.Start(t),
		hub:         hubsim.Start(t, hubsim.Options{Events: 40, AppendRate: 40}).HubConnectionString(),
		database:    postgres.URL("postgres"),
		destination: destination.URL,
	}
}

// quietPlay is the processes of one program, which has its name as its prefix in etcd.
type quietPlay struct {
	t         *testing.T
	services  *quietServices
	name, dir string
	log       testkit.Output
}

func (s *quietServices) newPlay(t *testing.T, name string) *quietPlay {
	t.Helper()
	return &quietPlay{t: t, services: s, name: name, dir: t.TempDir()}
}

func (p *quietPlay) start(args ...string) *child.Process {
	p.t.Helper()
	command := testkit.Command(args[0], args[1:]...)
	command.Dir = p.dir
	command.Stderr = &p.log
	command.Env = []string{
		"PATH=" + os.Getenv("PATH"), "TENURE_ENDPOINTS=" + p.services.etcd.Endpoints()[0], "TENURE_PREFIX=/" + p.name,
		"TENURE_TTL=1m", "EVENTHUB_CONNECTION_STRING=" + p.services.hub, "DATABASE_URL=" + p.services.database,
		"DESTINATION_URL=" + p.services.destination, "EVENTS=" + p.dir,
	}

	process, err := child.Start(p.name, command)
	require.NoError(p.t, err)
	p.t.Cleanup(process.Kill)

	return process
}

// startJoinAndStop runs two processes. Each has its share once it holds a key that contains kind.
func (p *quietPlay) startJoinAndStop(kind string, first, second []string) {
	p.t.Helper()
	a := p.start(first...)
	p.awaitHolders(kind, 1)
	b := p.start(second...)
	p.awaitHolders(kind, 2)

	for _, process := range []*child.Process{a, b} {
		require.NoError(p.t, process.Signal(syscall.SIGTERM))
		<-process.Exited()
	}

	p.finish(a, b)
}

func (p *quietPlay) awaitHolders(kind string, count int) {
	p.t.Helper()
	client := p.services.etcd.Client(p.t)

	require.Eventually(p.t, func() bool {
		found, err := client.Get(p.t.Context(), "/"+p.name+"/", clientv3.WithPrefix())
		if err != nil {
			return false
		}

		leases := make(map[int64]bool)
		for _, kv := range found.Kvs {
			if strings.Contains(string(kv.Key), kind) {
				leases[kv.Lease] = true
			}
		}

		return len(leases) == count
	}, time.Minute, 20*time.Millisecond, "%v", &p.log)
}

// finish waits until the processes have succeeded, and checks their log.
func (p *quietPlay) finish(processes ...*child.Process) {
	p.t.Helper()
	for _, process := range processes {
		assert.Zero(p.t, process.Wait(), "%v", &p.log)
	}

	warnings := warningOrError.FindAllString(p.log.String(), -1)
	allow := func(text string) {
		warnings = slices.DeleteFunc(warnings, func(line string) bool { return strings.Contains(line, text) })
	}

	for _, text := range overloadWarnings {
		allow(text)
	}

	if intended, has := intendedWarnings[p.name]; has {
		require.Contains(p.t, strings.Join(warnings, "\n"), intended)
		allow(intended)
	}

	require.Empty(p.t, warnings)
}
