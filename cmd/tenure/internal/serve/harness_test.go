package serve

import (
	"bufio"
	"context"
	"crypto/sha256"
	"encoding/json"
	"maps"
	"net"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap/zaptest"

	"github.com/tenure-go/tenure/cmd/tenure/internal/auth"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/internal/testkit/etcdtest"
)

func TestMain(m *testing.M) { etcdtest.Main(m) }

// tokens returns [Options].Tokens with these tokens.
func tokens(valid ...string) func() auth.Tokens {
	all := make(auth.Tokens)
	for _, token := range valid {
		all[sha256.Sum256([]byte(token))] = "client"
	}
	return func() auth.Tokens { return all }
}

// waitTimeout is how long a test waits for an event.
const waitTimeout = time.Minute

// testServer is a server with its own etcd.
type testServer struct {
	t      *testing.T
	etcd   *clientv3.Client
	server *Server
	schema schema
}

func newTestServer(t *testing.T, options Options) *testServer {
	t.Helper()
	options.Logger, options.Version = zaptest.NewLogger(t), "v1.2.3"
	client := etcdtest.Start(t).Client(t)
	store, err := etcdstore.NewWithKeeper(client, nil, &etcdstore.Options{Logger: options.Logger})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, store.Close(context.WithoutCancel(t.Context()))) })
	return &testServer{t: t, etcd: client, server: New(store, options), schema: readSchema(t)}
}

// testClient is a client that validates all requests and responses against the schema.
type testClient struct {
	*testServer

	conn    net.Conn
	writing sync.Mutex

	mu      sync.Mutex
	calls   int
	waiting map[string]chan reply
	other   chan reply    // lines that do not answer a call
	ended   chan struct{} // closed when the server has closed the connection
	served  chan struct{} // closed when Serve has returned
}

type reply struct {
	ID     json.RawMessage `json:"id"`
	Method string          `json:"method"`
	Result json.RawMessage `json:"result"`
	Error  *failure        `json:"error"`

	line []byte
}

// connect opens a connection. stop cancels the context of the session.
func (s *testServer) connect(remote bool) (c *testClient, stop func()) {
	s.t.Helper()
	ours, theirs := net.Pipe()
	c = &testClient{
		testServer: s, conn: ours, waiting: make(map[string]chan reply), other: make(chan reply, 100),
		ended: make(chan struct{}), served: make(chan struct{}),
	}
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		defer close(c.served)
		s.server.Serve(ctx, theirs, remote)
	}()
	go func() {
		defer close(c.ended)
		lines := bufio.NewScanner(ours)
		lines.Buffer(nil, 1<<24)
		for lines.Scan() {
			c.receive(append([]byte(nil), lines.Bytes()...))
		}
	}()
	s.t.Cleanup(func() {
		cancel()
		_ = ours.Close()
		<-c.served
		<-c.ended
	})
	return c, cancel
}

func (c *testClient) receive(line []byte) {
	r := reply{line: line}
	if err := json.Unmarshal(line, &r); err != nil {
		c.t.Errorf("the server sent %s: %v", line, err)
		return
	}
	c.mu.Lock()
	waiting := c.waiting[string(r.ID)]
	delete(c.waiting, string(r.ID))
	c.mu.Unlock()
	if waiting == nil {
		waiting = c.other
	}
	waiting <- r
}

func (c *testClient) write(line string) {
	c.t.Helper()
	c.writing.Lock()
	defer c.writing.Unlock()
	_, err := c.conn.Write([]byte(line))
	require.NoError(c.t, err)
}

// begin starts a call. The channel receives the response.
func (c *testClient) begin(method string, params any) <-chan reply {
	c.t.Helper()
	response := make(chan reply, 1)
	c.mu.Lock()
	c.calls++
	id := strconv.Itoa(c.calls)
	c.waiting[id] = response
	c.mu.Unlock()
	line, err := json.Marshal(map[string]any{
		"jsonrpc": "2.0", "id": json.RawMessage(id), "method": method, "params": params,
	})
	require.NoError(c.t, err)
	c.schema.require(c.t, "request", line)
	c.write(string(line) + "\n")
	return response
}

func (c *testClient) await(response <-chan reply) reply {
	c.t.Helper()
	select {
	case r := <-response:
		return r
	case <-time.After(waitTimeout):
		require.FailNow(c.t, "no response")
		return reply{}
	}
}

// call makes a call and decodes its result. It returns the failure, if any.
func (c *testClient) call(method string, params, result any) *failure {
	c.t.Helper()
	r := c.await(c.begin(method, params))
	c.schema.requireResponse(c.t, method, r.line)
	if r.Error == nil && result != nil {
		require.NoError(c.t, json.Unmarshal(r.Result, result))
	}
	return r.Error
}

type object = map[string]any

// client opens a session. hello has further parameters of the first call.
func (s *testServer) client(remote bool, hello object) *testClient {
	s.t.Helper()
	c, _ := s.connect(remote)
	c.hello(hello)
	return c
}

func (c *testClient) hello(params object) {
	c.t.Helper()
	all := object{"protocol": 1, "client": object{"language": "Go", "host": "here", "process_id": 7}}
	maps.Copy(all, params)
	require.Nil(c.t, c.call(methodHello, all, nil))
}

// named returns an object with the names of the test's group, the partition unless it is empty, and more fields.
func named(partition string, more object) object {
	o := object{
		"fully_qualified_namespace": "Example.servicebus.windows.net", "eventhub_name": "Orders",
		"consumer_group": "$Default",
	}
	if partition != "" {
		o["partition_id"] = partition
	}
	maps.Copy(o, more)
	return o
}

func claimOf(partition, owner, etag string) object {
	claim := named(partition, object{"owner_id": owner})
	if etag != "" {
		claim["etag"] = etag
	}
	return claim
}

func (c *testClient) claim(claims ...object) []ownership {
	c.t.Helper()
	var won ownerships
	require.Nil(c.t, c.call(methodClaim, object{"ownerships": claims}, &won))
	return won.Ownerships
}

func (c *testClient) claimOne(partition, owner, etag string) ownership {
	c.t.Helper()
	won := c.claim(claimOf(partition, owner, etag))
	require.Len(c.t, won, 1)
	return won[0]
}

func (c *testClient) list() map[string]ownership {
	c.t.Helper()
	var listed ownerships
	require.Nil(c.t, c.call(methodList, named("", nil), &listed))
	all := make(map[string]ownership)
	for _, o := range listed.Ownerships {
		all[o.PartitionID] = o
	}
	return all
}

func (c *testClient) update(partition string, sequenceNumber int64) *failure {
	c.t.Helper()
	return c.call(methodUpdate, object{"checkpoint": named(partition, object{"sequence_number": sequenceNumber})}, nil)
}

func (c *testClient) positions() map[string]number {
	c.t.Helper()
	var listed checkpoints
	require.Nil(c.t, c.call(methodCheckpoints, named("", nil), &listed))
	all := make(map[string]number)
	for _, cp := range listed.Checkpoints {
		all[cp.PartitionID] = *cp.SequenceNumber
	}
	return all
}

// callUntilEnded calls until the server ends the session, and requires that the notification contains the reason.
func (c *testClient) callUntilEnded(reason string) {
	c.t.Helper()
	for start := time.Now(); time.Since(start) < waitTimeout; {
		response := c.begin(methodPing, object{})
		select {
		case <-response:
		case last := <-c.other:
			require.Equal(c.t, notifyEnded, last.Method)
			require.Contains(c.t, string(last.line), reason)
			<-c.served
			return
		}
	}
	require.FailNow(c.t, "the session has not ended")
}
