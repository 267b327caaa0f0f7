package serve

import (
	"context"
	"encoding/json"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/auth"
)

func TestSession(t *testing.T) {
	t.Parallel()
	s := newTestServer(t, Options{})
	a, b := s.client(false, nil), s.client(false, nil)
	won := a.claimOne("0", "ann", "")
	require.Equal(t, "Orders", won.EventHub, "names are returned unchanged")
	require.Empty(t, b.claim(claimOf("0", "bob", "")))
	require.Nil(t, a.update("0", 7))
	lost := b.update("0", 8)
	require.NotNil(t, lost)
	require.Equal(t, failureData{Name: "ownership_lost"}, lost.Data)
	require.Equal(t, map[string]number{"0": 7}, b.positions())

	require.Nil(t, a.call(methodGoodbye, object{}, nil))
	require.Empty(t, b.list(), "the response to a goodbye comes after the release")
	<-a.ended
}

// An invalid request gets a failure and has no other effect on the session.
func TestSession_SurvivesInvalidRequests(t *testing.T) {
	t.Parallel()
	s := newTestServer(t, Options{})
	c := s.client(false, nil)
	won := c.claimOne("0", "ann", "")
	const request = `{"jsonrpc":"2.0","id":"x","method":`
	for name, lines := range map[string][]string{
		"parse_error": {
			``,
			`{`,
			"\xff",
		},
		"invalid_request": {
			`[]`,
			`{"jsonrpc":"2.0"}`,
			`null`,
			`{"id":[],"method":"x"}`,
			`{"jsonrpc":"2.0","id":null,"method":"ping","params":{}}`,
			`{"jsonrpc":"1.0","id":"x","method":"ping","params":{}}`,
			request + `"ping","params":{},"more":1}`,
			strings.Repeat("x", maxLine+1),
		},
		"unknown_method": {
			request + `"steal","params":{}}`,
			request + `"hello","params":{"protocol":1}}`,
		},
		"invalid_params": {
			request + `"claim_ownership"}`,
			request + `"claim_ownership","params":{"a":1}}`,
			request + `"list_ownership","params":{}}`,
			request + `"update_checkpoint","params":{"checkpoint":{"sequence_number":1.5}}}`,
		},
	} {
		for _, line := range lines {
			c.write(line + "\n")
			response := c.await(c.other)
			s.schema.require(t, "response", response.line)
			require.NotNil(t, response.Error, line)
			require.Equal(t, name, response.Error.Data.Name, "%.100s", line)
		}
	}
	require.Equal(t, won.ETag, c.list()["0"].ETag)
	require.Empty(t, c.positions())
}

func TestSession_RejectsInvalidHandshake(t *testing.T) {
	t.Parallel()
	s := newTestServer(t, Options{Tokens: tokens("another", "secret")})
	hello := func(params string) string {
		return `{"jsonrpc":"2.0","id":1,"method":"hello","params":` + params + "}"
	}
	for line, name := range map[string]string{
		`{"jsonrpc":"2.0","id":1,"method":"ping","params":{}}`:   "invalid_request",
		hello(`{"protocol":1}`):                                  "unauthenticated",
		hello(`{"protocol":1,"token":"guess"}`):                  "unauthenticated",
		hello(`{"protocol":2,"token":"secret","later":true}`):    "unsupported_protocol",
		hello(`{"protocol":1,"token":"secret","misspelt":true}`): "invalid_params",
		hello(`7`): "invalid_params",
	} {
		c, _ := s.connect(false)
		c.write(line + "\n")
		response := c.await(c.other)
		s.schema.require(t, "response", response.line)
		require.Equal(t, name, response.Error.Data.Name, line)
		<-c.ended
	}
	s.client(false, object{"token": "secret"}).claimOne("0", "ann", "")
}

// When a token is revoked, the sessions that use it end and release their partitions.
func TestAuth_RevokedTokenEndsSessions(t *testing.T) {
	t.Parallel()
	var valid atomic.Pointer[auth.Tokens]
	set := func(now ...string) { valid.Store(new(tokens(now...)())) }
	set("old")
	s := newTestServer(t, Options{Tokens: func() auth.Tokens { return *valid.Load() }})
	revoked := s.client(false, object{"token": "old"})
	revoked.claimOne("0", "revoked", "")
	set("new", "old") // both are valid while clients are updated
	other := s.client(false, object{"token": "new"})
	set("new")
	revoked.callUntilEnded("the token is missing or not valid")
	require.Empty(t, other.list())
}

// A session ends when its pipe closes, when the client is silent for too long, and when the server stops.
func TestSession_EndsOnCloseTimeoutOrShutdown(t *testing.T) {
	t.Parallel()
	s := newTestServer(t, Options{})
	watcher := s.client(false, nil)

	dies := s.client(false, nil)
	dies.claimOne("0", "dies", "")
	start := time.Now()
	require.NoError(t, dies.conn.Close())
	<-dies.served
	require.Empty(t, watcher.list())
	t.Logf("released %v after the pipe was closed", time.Since(start))

	hangs := s.client(false, object{"session_timeout_ms": 1000})
	hangs.claimOne("0", "hangs", "")
	ending := hangs.await(hangs.other)
	s.schema.require(t, "notification", ending.line)
	require.Contains(t, string(ending.line), "silent")
	<-hangs.ended
	require.Empty(t, watcher.list())

	// Over a network the client may still be running, so it keeps its partitions until the session times out.
	disconnected := s.client(true, object{"session_timeout_ms": 1000})
	disconnected.claimOne("0", "disconnected", "")
	require.NoError(t, disconnected.conn.Close())
	require.Equal(t, "disconnected", watcher.list()["0"].OwnerID)
	<-disconnected.served
	require.Empty(t, watcher.list())

	stopped, stop := s.connect(true)
	stopped.hello(nil)
	stopped.claimOne("0", "stopped", "")
	stop()
	require.Contains(t, string(stopped.await(stopped.other).line), "the service is stopping")
	<-stopped.served
	require.Empty(t, watcher.list())
}

// A client that reconnects gets back the partitions that are still its own or unowned. The server rejects its
// checkpoints for the others.
func TestResume(t *testing.T) {
	t.Parallel()
	s := newTestServer(t, Options{})
	first, other := s.client(true, nil), s.client(false, nil)
	won := first.claim(claimOf("kept", "ann", ""), claimOf("stolen", "ann", ""), claimOf("given up", "ann", ""))
	require.Len(t, won, 3)
	for _, o := range won {
		require.Nil(t, first.update(o.PartitionID, 10))
	}
	other.claimOne("stolen", "bob", won[1].ETag)
	require.Nil(t, other.update("stolen", 20))
	require.NoError(t, first.conn.Close()) // The session and its lease remain until the session times out.

	second := s.client(false, nil)
	var resumed ownerships
	require.Nil(t, second.call(methodResume, object{"ownerships": []object{
		claimOf("kept", "ann", won[0].ETag), claimOf("stolen", "ann", won[1].ETag), claimOf("given up", "", won[2].ETag),
		named("kept", object{"owner_id": "ann", "etag": "7", "eventhub_name": "ORDERS"}),
	}}, &resumed))
	require.Len(t, resumed.Ownerships, 1)
	require.Equal(t, "kept", resumed.Ownerships[0].PartitionID)
	require.NotEqual(t, won[0].ETag, resumed.Ownerships[0].ETag)

	require.Nil(t, second.update("kept", 11))
	require.Equal(t, "ownership_lost", second.update("stolen", 12).Data.Name)
	require.Nil(t, other.call(methodGoodbye, object{}, nil))
	require.Equal(t, "ownership_lost", second.update("stolen", 12).Data.Name, "although it is unowned now")
	require.Equal(t, "ownership_lost", second.update("given up", 12).Data.Name)
	require.Equal(t, map[string]number{"kept": 11, "stolen": 20, "given up": 10}, second.positions())

	renewed := second.claimOne("kept", "ann", won[0].ETag) // with the ETag of the previous session
	require.Empty(t, second.claim(claimOf("kept", "ann", won[0].ETag)), "the old ETag is valid only once")
	second.claimOne("kept", "ann", renewed.ETag)
	second.claimOne("stolen", "ann", "")
	require.Nil(t, second.update("stolen", 21))
}

// SDK clients consider an old ownership expired. A client's own ownerships have their exact age, and those of others
// age once their renewal is overdue.
func TestList_OwnershipAges(t *testing.T) {
	t.Parallel()
	s := newTestServer(t, Options{})
	c, other := s.client(false, nil), s.client(false, nil)
	mine := c.claimOne("0", "ann", "")
	require.Eventually(t, func() bool { return c.list()["0"].AgeMS >= 50 }, waitTimeout, time.Millisecond)
	require.Eventually(t, func() bool { return other.list()["0"].AgeMS >= 5000 }, waitTimeout, 50*time.Millisecond)

	renewed := time.Now()
	c.claimOne("0", "ann", mine.ETag)
	require.Less(t, other.list()["0"].AgeMS, time.Since(renewed).Milliseconds()+2000)
	require.LessOrEqual(t, c.list()["0"].AgeMS, time.Since(renewed).Milliseconds()+1, "the age starts at the renewal")
}

// A client that starts at offsets cannot claim a partition whose checkpoint has only a sequence number. It would start
// elsewhere.
func TestClaim_LosesIfRequiredOffsetIsMissing(t *testing.T) {
	t.Parallel()
	s := newTestServer(t, Options{})
	c, needsOffset := s.client(false, nil), s.client(false, object{"needs_offset": true})
	require.Nil(t, c.update("0", 7))
	require.Empty(t, needsOffset.claim(claimOf("0", "ann", "")))
	require.Empty(t, c.list(), "it is released again")
	owned := c.claimOne("0", "bob", "")
	complete := named("0", object{"sequence_number": 8, "offset": "800"})
	require.Nil(t, c.call(methodUpdate, object{"checkpoint": complete}, nil))
	needsOffset.claimOne("0", "ann", owned.ETag)
}

func TestSession_GroupNames(t *testing.T) {
	t.Parallel()
	s := newTestServer(t, Options{})
	with := func(namespace string) object {
		return named("0", object{"fully_qualified_namespace": namespace, "owner_id": "ann"})
	}
	a, b := s.client(false, nil), s.client(false, object{"namespace": "Example"})
	require.Len(t, a.claim(with("localhost:5672")), 1)
	require.Empty(t, a.claim(with("LOCALHOST")))
	require.Len(t, b.claim(with("localhost")), 1)
	keys, err := s.etcd.Get(t.Context(), "/tenure/v1/example/orders/$default/ownership/0")
	require.NoError(t, err)
	require.Len(t, keys.Kvs, 1)
	require.Contains(t, string(keys.Kvs[0].Value), "claimed by Go on here (process 7)")
	require.Contains(t, string(keys.Kvs[0].Value), `"host":"here"`)
}

// A client can send many checkpoints without waiting for responses. They are written in order.
func TestUpdate_PipelinedWritesKeepOrder(t *testing.T) {
	t.Parallel()
	s := newTestServer(t, Options{})
	c := s.client(false, nil)
	c.claim(claimOf("0", "ann", ""), claimOf("1", "ann", ""))
	var responses []<-chan reply
	for n := range int64(2 * maxCalls) {
		partition := []string{"0", "1"}[n%2]
		responses = append(responses, c.begin(methodUpdate, object{
			"checkpoint": named(partition, object{"sequence_number": n}),
			"timeout_ms": maxTimeout.Milliseconds(), // The last call waits for a thousand others.
		}))
	}
	for _, response := range responses {
		require.Nil(t, c.await(response).Error)
	}
	require.Equal(t, map[string]number{"0": 2*maxCalls - 2, "1": 2*maxCalls - 1}, c.positions())
}

// Checkpoints that the client has sent together are written together, but do not wait for a line that is incomplete.
func TestUpdate_DoesNotWaitForPartialLine(t *testing.T) {
	t.Parallel()
	s := newTestServer(t, Options{})
	c := s.client(false, nil)
	c.claim(claimOf("0", "ann", ""), claimOf("1", "ann", ""))
	var lines string
	var responses []<-chan reply
	for _, partition := range []string{"0", "1"} {
		response := make(chan reply, 1)
		c.mu.Lock()
		c.waiting[`"`+partition+`"`] = response
		c.mu.Unlock()
		line, err := json.Marshal(object{
			"jsonrpc": "2.0", "id": partition, "method": methodUpdate,
			"params": object{"checkpoint": named(partition, object{"sequence_number": 7})},
		})
		require.NoError(t, err)
		lines, responses = lines+string(line)+"\n", append(responses, response)
	}
	c.write(lines + `{"jsonrpc":"2.0",`)
	for _, response := range responses {
		require.Nil(t, c.await(response).Error)
	}
	c.write(`"id":"rest","method":"ping","params":{}}` + "\n")
	require.JSONEq(t, `"rest"`, string(c.await(c.other).ID))
	require.Equal(t, map[string]number{"0": 7, "1": 7}, c.positions())
}

func FuzzParse(f *testing.F) {
	f.Add([]byte(`{"jsonrpc":"2.0","id":1,"method":"ping","params":{}}`))
	f.Add([]byte(`{"jsonrpc":"2.0","id": -1.50e+3 ,"method":"ping","params":{}}`))
	f.Add([]byte(`{"jsonrpc":"2.0","id":"x","method":"update_checkpoint","params":{"checkpoint":{"offset":"7"}}}`))
	f.Fuzz(func(t *testing.T, line []byte) {
		call, failed := parse(line)
		if failed != nil {
			require.NotEmpty(t, failed.Message)
			return
		}
		for _, into := range []any{&helloParams{}, &ownerships{}, &listParams{}, &updateParams{}} {
			_ = decodeStrictly(call.Params, into) // It must not panic.
		}
		done := response{ID: call.ID, Result: empty{}}
		require.Equal(t, string(done.encode()), string(done.line()))
	})
}

// A panic fails only the call that caused it.
func TestSession_PanicFailsOneCall(t *testing.T) {
	t.Parallel()
	s := newTestServer(t, Options{Hub: func(context.Context, tenure.Group) string { panic("a defect") }})
	c := s.client(false, nil)
	failed := c.call(methodCheckpoints, named("", nil), nil)
	require.Equal(t, "internal_error", failed.Data.Name)
	c.claimOne("0", "ann", "")
}
