package serve

import (
	"context"
	"encoding/json"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
)

// disconnect closes the connection, and waits until the session has ended.
func (c *testClient) disconnect() {
	c.t.Helper()
	require.NoError(c.t, c.conn.Close())
	<-c.served
}

// resumed opens a session that resumes an ownership of partition 0.
func (s *testServer) resumed(was ownership) *testClient {
	s.t.Helper()
	c := s.client(false, nil)
	require.Nil(s.t, c.call(methodResume, object{"ownerships": []object{claimOf("0", was.OwnerID, was.ETag)}}, nil))
	return c
}

// reject writes a checkpoint of partition 0, and requires an error.
func (c *testClient) reject(sequenceNumber int64, name string) {
	c.t.Helper()
	failed := c.update("0", sequenceNumber)
	require.NotNil(c.t, failed, "checkpoint %d was accepted", sequenceNumber)
	require.Equal(c.t, name, failed.Data.Name)
}

// A client's reader stays open while it has no session. Meanwhile others write the checkpoint, which was 10.
func TestResume_DoesNotOverwriteOtherWriters(t *testing.T) {
	t.Parallel()
	bobComes := func(s *testServer) *testClient {
		bob := s.client(false, nil)
		bob.claimOne("0", "bob", "")
		require.Nil(s.t, bob.update("0", 5000))
		return bob
	}
	for name, test := range map[string]func(*testServer, ownership) (want number){
		"nobody writes": func(s *testServer, was ownership) number {
			require.Nil(s.t, s.resumed(was).update("0", 9), "the client repeats checkpoints that were not acknowledged")
			return 9
		},
		"an owner comes and goes": func(s *testServer, was ownership) number {
			bobComes(s).disconnect()
			ann := s.resumed(was)
			ann.reject(11, "ownership_lost")
			ann.reject(12, "ownership_lost")
			ann.positions()
			require.Nil(s.t, ann.update("0", 5001))
			return 5001
		},
		"an owner goes after the resume": func(s *testServer, was ownership) number {
			bob := bobComes(s)
			ann := s.resumed(was)
			bob.disconnect()
			ann.claimOne("0", "ann", "")
			ann.reject(11, "ownership_lost")
			return 5000
		},
		"the client resumes twice": func(s *testServer, was ownership) number {
			bobComes(s).disconnect()
			ann := s.resumed(was)
			was = ann.list()["0"]
			ann.disconnect()
			s.resumed(was).reject(11, "ownership_lost")
			return 5000
		},
		"an operator resets it": func(s *testServer, was ownership) number {
			require.Nil(s.t, s.client(false, nil).update("0", 2))
			ann := s.resumed(was)
			ann.positions() // for another partition
			ann.reject(11, "checkpoint_conflict")
			require.Equal(s.t, map[string]number{"0": 2}, ann.positions())
			require.Nil(s.t, ann.update("0", 3))
			return 3
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newTestServer(t, Options{})
			ann := s.client(false, nil)
			was := ann.claimOne("0", "ann", "")
			require.Nil(t, ann.update("0", 10))
			ann.disconnect()
			want := test(s, was)
			require.Equal(t, map[string]number{"0": want}, s.client(false, nil).positions())
		})
	}
}

// A client whose readers are open lists no checkpoints. Its checkpoints must still name their event hub: otherwise a
// hub that is recreated is not read from its first event.
func TestResume_KeepsHubIdentity(t *testing.T) {
	t.Parallel()
	for _, gap := range []string{"nothing happens", "there is no checkpoint", "the hub is silent", "the hub is replaced"} {
		t.Run(gap, func(t *testing.T) {
			t.Parallel()
			var hub atomic.Pointer[string]
			hub.Store(new("first"))
			s := newTestServer(t, Options{Hub: func(context.Context, tenure.Group) string { return *hub.Load() }})
			ann := s.client(false, nil)
			was := ann.claimOne("0", "ann", "")
			ann.positions()
			if gap != "there is no checkpoint" {
				require.Nil(t, ann.update("0", 10))
			}
			ann.disconnect()
			switch gap {
			case "the hub is replaced":
				hub.Store(new("second"))
				ann = s.resumed(was)
				ann.reject(11, "ownership_lost")
				require.Equal(t, map[string]number{"0": -1}, ann.positions())
				require.Nil(t, ann.update("0", 0))
				require.Equal(t, map[string]number{"0": 0}, ann.positions())
				return
			case "the hub is silent":
				hub.Store(new(""))
			}
			require.Nil(t, s.resumed(was).update("0", 11))
			hub.Store(new("second"))
			require.Equal(t, map[string]number{"0": -1}, s.client(false, nil).positions())
		})
	}
}

// A client sends checkpoints, and ends its session without waiting for their responses.
func TestUpdate_StoredBeforeSessionEnds(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]string{
		"goodbye": `{"jsonrpc":"2.0","id":"end","method":"goodbye","params":{}}` + "\n", "a closed pipe": "",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newTestServer(t, Options{})
			c := s.client(false, nil)
			c.claimOne("0", "ann", "")
			var lines strings.Builder
			for n := range 5 {
				require.NoError(t, json.NewEncoder(&lines).Encode(object{
					"jsonrpc": "2.0", "id": 100 + n, "method": methodUpdate,
					"params": object{"checkpoint": named("0", object{"sequence_number": n})},
				}))
			}
			c.write(lines.String() + end)
			c.disconnect()
			require.Equal(t, map[string]number{"0": 4}, s.client(false, nil).positions())
		})
	}
}

// Ann's first reader still has event 11 when her service restarts. Bob has read up to 50 since, and she up to 60.
func TestResume_KeepsFloorBelowOwnCheckpoint(t *testing.T) {
	t.Parallel()
	s := newTestServer(t, Options{})
	ann := s.client(false, nil)
	bob := s.client(false, nil)

	was := ann.claimOne("0", "ann", "")
	require.Nil(t, ann.update("0", 10))
	was = bob.claimOne("0", "bob", was.ETag)
	require.Nil(t, bob.update("0", 50))
	was = ann.claimOne("0", "ann", was.ETag)
	ann.positions()
	require.Nil(t, ann.update("0", 60))
	ann.disconnect()

	ann = s.resumed(was)
	ann.reject(11, "ownership_lost")
	require.Nil(t, ann.update("0", 61))
}

// Python's receive with a partition ID never claims.
func TestUpdate_WithoutClaimReportsReset(t *testing.T) {
	t.Parallel()
	s := newTestServer(t, Options{})
	ann := s.client(false, nil)
	ann.positions()
	require.Nil(t, ann.update("0", 9))
	require.Nil(t, ann.update("0", 10))

	require.Nil(t, s.client(false, nil).update("0", 2))
	ann.reject(11, "checkpoint_conflict")
	require.Equal(t, map[string]number{"0": 2}, ann.positions())
	require.Nil(t, ann.update("0", 3))
}

// A reader without a claim has written 10 when its session is replaced. It has no ownerships to resume.
func TestUpdate_WithoutClaimAfterReconnect(t *testing.T) {
	t.Parallel()

	for name, test := range map[string]struct {
		meanwhile func(s *testServer, hub *atomic.Pointer[string])
		rejection string // of checkpoint 11
		want      number
	}{
		"nothing happens": {func(*testServer, *atomic.Pointer[string]) {}, "", 11},
		"it is reset": {func(s *testServer, _ *atomic.Pointer[string]) {
			require.Nil(s.t, s.client(false, nil).update("0", 2))
		}, "checkpoint_conflict", 2},
		"another process reads on": {func(s *testServer, _ *atomic.Pointer[string]) {
			require.Nil(s.t, s.client(false, nil).update("0", 50))
		}, "ownership_lost", 50},
		"the hub is recreated": {func(_ *testServer, hub *atomic.Pointer[string]) {
			hub.Store(new("second"))
		}, "ownership_lost", -1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var hub atomic.Pointer[string]
			hub.Store(new("first"))
			s := newTestServer(t, Options{Hub: func(context.Context, tenure.Group) string { return *hub.Load() }})

			ann, _ := s.connect(false)
			var hello helloResult
			require.Nil(t, ann.call(methodHello, object{"protocol": 1}, &hello))
			ann.positions()
			require.Nil(t, ann.update("0", 10))
			ann.disconnect()

			test.meanwhile(s, &hub)
			ann = s.client(false, object{"previous_session": hello.Session})
			if test.rejection == "" {
				require.Nil(t, ann.update("0", 11))
			} else {
				ann.reject(11, test.rejection)
			}
			require.Equal(t, map[string]number{"0": test.want}, s.client(false, nil).positions())
		})
	}
}

// A paused reader without a claim is replaced by another process. Only a program that has seen the new checkpoint may
// move it back.
func TestUpdate_WithoutClaimStaysAboveOtherWriter(t *testing.T) {
	t.Parallel()
	s := newTestServer(t, Options{})
	ann := s.client(false, nil)
	ann.positions()
	require.Nil(t, ann.update("0", 10))
	require.Nil(t, s.client(false, nil).update("0", 50))

	ann.reject(11, "ownership_lost")
	ann.reject(12, "ownership_lost")
	require.Equal(t, map[string]number{"0": 50}, ann.positions())
	require.Nil(t, ann.update("0", 20))
}
