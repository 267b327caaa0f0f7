//go:build integration

package clients

import (
	"bufio"
	"encoding/json"
	"fmt"
	"net"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/internal/testkit/etcdtest"
)

// serviceErrors lists the errors in docs/serve-protocol.md, and whether a retry can succeed.
var serviceErrors = []struct {
	name  string
	retry bool
}{
	{"ownership_lost", false},
	{"unavailable", true},
	{"checkpoint_conflict", false},
	{"lease_lost", true},
	{"outcome_unknown", true},
	{"permission_denied", false},
	{"no_space", true},
	{"invalid_params", false},
	{"session_ended", true},
	{"internal_error", true},
}

// errorProxy forwards calls to a service, but injects errors: each of serviceErrors once per method, and one into the
// second checkpoint of each partition.
type errorProxy struct {
	service string // address

	mu       sync.Mutex
	calls    map[string]int // by method, for checkpoints also by partition
	injected int            // errors, except for checkpoints
}

// listen returns the address for clients.
func (r *errorProxy) listen(t *testing.T) string {
	t.Helper()
	socket := filepath.Join(t.TempDir(), "socket")
	listener, err := net.Listen("unix", socket)
	require.NoError(t, err)
	var serving sync.WaitGroup
	serving.Go(func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return // The test has ended.
			}
			serving.Go(func() { r.serve(client) })
		}
	})
	t.Cleanup(func() {
		require.NoError(t, listener.Close())
		serving.Wait()
	})
	return "unix:" + socket
}

// serve forwards lines in both directions until a connection is closed.
func (r *errorProxy) serve(client net.Conn) {
	defer func() { _ = client.Close() }() // fails if it is closed already
	service, err := net.Dial("unix", strings.TrimPrefix(r.service, "unix:"))
	if err != nil {
		return // The client reports the closed connection.
	}
	var writing sync.Mutex
	respond := func(line []byte) {
		writing.Lock()
		defer writing.Unlock()
		_, _ = client.Write(append(line, '\n')) // fails if the client has stopped
	}
	var responding sync.WaitGroup
	responding.Go(func() {
		defer func() { _ = client.Close() }()
		for lines := bufio.NewScanner(service); lines.Scan(); {
			respond(lines.Bytes())
		}
	})
	for lines := bufio.NewScanner(client); lines.Scan(); {
		if response := r.errorFor(lines.Bytes()); response != nil {
			respond(response)
			continue
		}
		_, _ = service.Write(append(lines.Bytes(), '\n')) // If this fails, the responses end too.
	}
	_ = service.Close()
	responding.Wait()
}

// errorFor returns an error response for a call, or nil to forward it.
func (r *errorProxy) errorFor(line []byte) []byte {
	var call struct {
		ID     json.RawMessage `json:"id"`
		Method string          `json:"method"`
		Params struct {
			Checkpoint struct {
				PartitionID string `json:"partition_id"`
			} `json:"checkpoint"`
		} `json:"params"`
	}
	if json.Unmarshal(line, &call) != nil {
		return nil // The service reports the error.
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	partition := call.Params.Checkpoint.PartitionID
	n := r.calls[call.Method+partition]
	r.calls[call.Method+partition]++
	which := n
	switch call.Method {
	case "list_ownership", "claim_ownership": // Clients call these in every round.
		which = n / 2
		if n%2 == 1 {
			return nil
		}
	case "update_checkpoint":
		if n != 1 {
			return nil
		}
		number, _ := strconv.Atoi(partition)
		which = number / 2
	case "list_checkpoints":
	default:
		return nil
	}
	if which >= len(serviceErrors) {
		return nil
	}
	if partition == "" {
		r.injected++
	}
	e := serviceErrors[which]
	const text = `{"jsonrpc":"2.0","id":%s,"error":{"code":-32000,"message":"injected","data":{"name":%q,"retry":%t}}}`
	return fmt.Appendf(nil, text, call.ID, e.name, e.retry)
}

// The SDKs lose no event if calls to their store fail. Each error is injected into the checkpoints of two partitions:
// one handler raises it, and the other ignores it. The synchronous Python client polls its partitions one at a time,
// which is slow, so it gets only four.
func TestClients_LoseNoEventOnFailedCalls(t *testing.T) {
	t.Parallel()
	endpoints := strings.Join(etcdtest.Start(t).Endpoints(), ",")
	for language, partitions := range map[string]int{
		"javascript": 2 * len(serviceErrors), "python": 4, "python asyncio": 2 * len(serviceErrors),
	} {
		t.Run(language, func(t *testing.T) {
			t.Parallel()
			s := newHubTest(t, endpoints, nil, hubsim.Options{
				Hub: strings.ReplaceAll(language, " ", "-"), Partitions: partitions, Events: 4 * partitions,
			})
			r := &errorProxy{service: serve(t, s.tenure, endpoints), calls: make(map[string]int)}
			s.interval, s.address = 100*time.Millisecond, r.listen(t)
			c := map[string]func(string) *consumer{
				"javascript": s.javascript, "python": s.python, "python asyncio": s.pythonAsyncio,
			}[language](language)
			s.awaitAll()
			require.Eventually(t, func() bool {
				r.mu.Lock()
				defer r.mu.Unlock()
				return r.injected == 3*len(serviceErrors)
			}, awaitTimeout, time.Millisecond, "each error occurs for each method")
			c.close()
		})
	}
}
