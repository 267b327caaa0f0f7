package compare_test

import (
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/record"
)

// blobSetup is where a fleet's BlobStores connect to.
type blobSetup int

const (
	onAzurite blobSetup = iota
	gatewayAsParent
	gatewayWithoutIDs // as the parent, but without --partitions
	gatewayAsSidecar
)

// blobTimeout only ends a measurement that hangs.
const blobTimeout = 4 * time.Minute

// blobFleet is a consumer group of processes that run [runBlobProcessor].
type blobFleet struct {
	t          *testing.T
	bench      *gatewayBench
	setup      blobSetup
	hub        *hubsim.Server
	partitions int
	group      string

	mu        sync.Mutex // guards the reports of all processes
	processes []*blobProcess
	changed   chan struct{}
}

type blobProcess struct {
	command *exec.Cmd // the Processor, or the gateway that is its parent
	reports []blobReport
	open    map[string]bool // by partition
}

// start starts n processes together, and waits until each reads its share. It returns how many seconds that took.
func (f *blobFleet) start(n int) float64 {
	return seconds(func() {
		for range n {
			f.startProcess()
		}
		f.await("the fleet is balanced", f.balanced)
	})
}

func (f *blobFleet) startProcess() {
	serve := []string{
		"serve", "--endpoints", strings.Join(f.bench.etcd.endpoints, ","), "--log-level", "warn", "--start", "program",
	}
	if f.setup != gatewayWithoutIDs {
		serve = append(serve, "--partitions", strconv.Itoa(f.partitions))
	}
	p := &blobProcess{command: testkit.Command(os.Args[0]), open: make(map[string]bool)}
	env := []string{blobGroupEnv + "=" + f.group, blobHubEnv + "=" + f.hub.HubConnectionString()}
	switch f.setup {
	case onAzurite:
		env = append(env, storageEnv+"="+f.bench.azurite.connectionString)
	case gatewayAsSidecar:
		env = append(env, storageEnv+"="+f.startSidecar(serve))
	case gatewayAsParent, gatewayWithoutIDs:
		p.command = testkit.Command(f.bench.tenure, append(serve, "--", os.Args[0])...)
	}
	p.command.Env, p.command.Stderr = env, f.t.Output()
	stdout, err := p.command.StdoutPipe()
	require.NoError(f.t, err)
	require.NoError(f.t, p.command.Start())
	f.processes = append(f.processes, p)
	var reading sync.WaitGroup
	reading.Go(func() {
		for lines := json.NewDecoder(stdout); ; {
			var report blobReport
			if lines.Decode(&report) != nil {
				return // The process has exited.
			}
			f.record(p, report)
		}
	})
	f.t.Cleanup(func() {
		_ = p.command.Process.Kill() // The measurement may have killed it. A gateway's child dies with it.
		reading.Wait()
		_ = p.command.Wait() // It was killed.
	})
}

// startSidecar starts a gateway, and returns its connection string.
func (f *blobFleet) startSidecar(serve []string) string {
	key := base64.StdEncoding.EncodeToString([]byte(rand.Text() + rand.Text()))
	address, keyFile := etcdtest.FreeAddress(f.t), filepath.Join(f.t.TempDir(), "key")
	require.NoError(f.t, os.WriteFile(keyFile, []byte(key), 0o600))
	sidecar := testkit.Command(f.bench.tenure, append(serve, "--blob-listen", address, "--account-key-file", keyFile)...)
	sidecar.Env, sidecar.Stderr = []string{}, f.t.Output()
	require.NoError(f.t, sidecar.Start())
	f.t.Cleanup(func() {
		_ = sidecar.Process.Kill()
		_ = sidecar.Wait() // It was killed.
	})
	require.Eventually(f.t, func() bool {
		conn, err := net.Dial("tcp", address)
		return err == nil && conn.Close() == nil
	}, blobTimeout, 20*time.Millisecond, "the sidecar listens")
	return fmt.Sprintf("DefaultEndpointsProtocol=http;AccountName=tenure;AccountKey=%s;BlobEndpoint=http://%s/tenure",
		key, address)
}

func (f *blobFleet) record(p *blobProcess, report blobReport) {
	f.mu.Lock()
	defer f.mu.Unlock()
	p.reports = append(p.reports, report)
	if report.Kind == partitionOpened {
		p.open[report.Partition] = true
	}
	if report.Kind == partitionClosed {
		delete(p.open, report.Partition)
	}
	select {
	case f.changed <- struct{}{}:
	default:
	}
}

// await waits until condition, which runs under the mutex, is true.
func (f *blobFleet) await(what string, condition func() bool) {
	f.t.Helper()
	timeout := time.After(blobTimeout)
	for {
		f.mu.Lock()
		done := condition()
		f.mu.Unlock()
		if done {
			return
		}
		select {
		case <-f.changed:
		case <-timeout:
			f.t.Fatalf("timed out waiting until %s", what)
		}
	}
}

// awaitReport returns the first report of p that matches.
func (f *blobFleet) awaitReport(p *blobProcess, what string, matches func(blobReport) bool) (found blobReport) {
	f.t.Helper()
	f.await(what, func() bool {
		i := slices.IndexFunc(p.reports, matches)
		if i >= 0 {
			found = p.reports[i]
		}
		return i >= 0
	})
	return found
}

// balanced reports whether every partition is open in exactly one process, and all processes have equal shares.
func (f *blobFleet) balanced() bool {
	all := make(map[string]bool)
	for _, p := range f.processes {
		if len(p.open)*len(f.processes) != f.partitions {
			return false
		}
		for partition := range p.open {
			all[partition] = true
		}
	}
	return len(all) == f.partitions
}

// signal sends a signal to the Processor of p, and not to its gateway.
func (f *blobFleet) signal(p *blobProcess, signal syscall.Signal) {
	f.t.Helper()
	started := f.awaitReport(p, "the process starts", func(r blobReport) bool { return r.Kind == processStarted })
	require.NoError(f.t, syscall.Kill(started.PID, signal))
}

// takeover calls stop, and returns the seconds until other processes have read from all partitions of victim.
func (f *blobFleet) takeover(victim *blobProcess, stop func()) float64 {
	f.t.Helper()
	orphans, before := make(map[string]bool), make(map[*blobProcess]int)
	f.await("the fleet is balanced", func() bool {
		clear(orphans)
		for partition := range victim.open {
			orphans[partition] = true
		}
		for _, p := range f.processes {
			before[p] = len(p.reports)
		}
		return f.balanced()
	})
	delete(before, victim)
	return seconds(func() {
		stop()
		f.await("the other processes read its partitions", func() bool {
			for p, n := range before {
				for _, r := range p.reports[n:] {
					if r.Kind == eventReceived {
						delete(orphans, r.Partition)
					}
				}
			}
			return len(orphans) == 0
		})
	})
}

// etags returns the ETag of each stored ownership. For the gateway it reads etcd, and not the gateway's listing.
func (f *blobFleet) etags() map[string]string {
	f.t.Helper()
	etags := make(map[string]string)
	if f.setup == onAzurite {
		etags = f.bench.azurite.etags(f.t, f.hub.HubConnectionString(), f.group)
	} else {
		group := record.FoldGroup(tenure.Group{Namespace: f.hub.Address(), Stream: f.hub.Hub(), Name: f.group})
		listed, err := f.bench.etcd.store.ListOwnership(f.t.Context(), group)
		require.NoError(f.t, err)
		for _, o := range listed {
			etags[o.PartitionID] = o.ETag
		}
	}
	require.Len(f.t, etags, f.partitions)
	return etags
}
