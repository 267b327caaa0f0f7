package router

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gorilla/websocket"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/balancer/balancertest"
	"github.com/tenure-go/tenure/internal/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/testkit/faultproxy"
)

func TestAHandlerSeesTheSameRequestWhicheverServerGetsIt(t *testing.T) {
	s := newSite(t)
	a, gateway := s.start(nil), s.start(nil)
	s.claim(a.address)
	a.serve(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		w.Header().Set("Seen", fmt.Sprint(r.Method, r.Host, r.URL, r.PathValue("room"), r.Header, r.ContentLength,
			r.TransferEncoding, string(body)))
		w.WriteHeader(http.StatusMisdirectedRequest) // It is not the router's refusal.
	})
	for method, body := range map[string]string{"GET": "", "HEAD": "", "POST": "", "PUT": "hello"} {
		var seen []string
		for _, v := range []*server{a, gateway} {
			request, err := http.NewRequest(method, v.http.URL+"/v1/rooms/tea?a=1;b=%2F", strings.NewReader(body))
			require.NoError(t, err)
			request.Host = "chat.example"
			request.Header.Set("X-Forwarded-For", "192.0.2.1")
			response, err := v.http.Client().Do(request)
			require.NoError(t, err)
			require.NoError(t, response.Body.Close())
			require.Equal(t, http.StatusMisdirectedRequest, response.StatusCode)
			require.Equal(t, []string{"Origin"}, response.Header["Vary"])
			seen = append(seen, response.Header.Get("Seen"))
		}
		require.Contains(t, seen[0], "chat.example")
		require.Equal(t, seen[0], seen[1])
	}
}

func TestRequestsWaitUntilTheOwnerServes(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"from the owner", "from another server"} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t)
			a := s.start(nil)
			first := a
			if name != "from the owner" {
				first = s.start(nil)
			}
			answer := first.post("tea", "hello")
			s.claim(a.address)
			await(t, a.refused)
			a.serve(echo("a"))
			require.Equal(t, "200 a: hello", answer())
		})
	}
}

// The directory of b is cut off while it still names a, and that of a names b.
func TestAForwardedRequestIsNotPassedOn(t *testing.T) {
	s := newSite(t)
	a := s.start(nil)
	proxy := faultproxy.New(t, strings.TrimPrefix(etcdtest.Shared()[0], "http://"))
	s.claim(a.address)
	s.etcd = etcdtest.NewClient(t, []string{proxy.Addr()})
	b := s.start(nil)
	proxy.Silence()
	s.claim(b.address)

	answer := a.post("tea", "hello")
	await(t, b.refused)
	b.serve(echo("b"))
	require.Equal(t, "200 b: hello", answer(), "a server needs no directory for its own partitions")
}

func TestADrainWaitsForRequestsAndAdmitsNoOthers(t *testing.T) {
	s := newSite(t)
	a, b := s.start(nil), s.start(nil)
	s.claim(a.address)
	began, proceed := make(chan struct{}, 2), make(chan struct{})
	p, returned := a.serve(func(w http.ResponseWriter, r *http.Request) {
		began <- struct{}{}
		select {
		case <-proceed:
			echo("a")(w, r)
		case <-r.Context().Done():
		}
	})
	first := b.post("tea", "first")
	await(t, began)
	p.Drain()
	select {
	case <-a.refused: // from before Serve was called
	default:
	}
	second := b.post("tea", "second")
	await(t, a.refused)
	await(t, a.refused)
	select {
	case <-returned:
		require.Fail(t, "Serve has returned before its request")
	default:
	}

	close(proceed)
	await(t, returned)
	b.serve(echo("b"))
	s.claim(b.address)
	require.Equal(t, "200 a: first", first())
	require.Equal(t, "200 b: second", second())
}

func TestALostOwnershipCancelsItsRequests(t *testing.T) {
	s := newSite(t)
	a := s.start(nil)
	s.claim(a.address)
	began, causes := make(chan struct{}), make(chan error, 1)
	p, returned := a.serve(func(_ http.ResponseWriter, r *http.Request) {
		close(began)
		<-r.Context().Done()
		causes <- context.Cause(r.Context())
	})
	answer := a.post("tea", "")
	await(t, began)
	p.Lose()
	require.ErrorIs(t, await(t, causes), tenure.ErrOwnershipLost)
	await(t, returned)
	answer()
}

func TestARequestThatWasNotAcceptedGoesToTheNextOwner(t *testing.T) {
	t.Parallel()
	for name, isClosed := range map[string]bool{"the owner stops": true, "the owner is paused": false} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t)
			old, b := s.unstarted(nil), s.start(nil)
			s.claim(old.address)
			answer := b.post("tea", "hello")
			conn, request := acceptHeaders(t, old.http.Listener)
			b.serve(echo("b"))
			s.claim(b.address)
			if isClosed {
				require.NoError(t, conn.Close())
			}
			require.Equal(t, "200 b: hello", answer())
			_, _ = io.WriteString(conn, "HTTP/1.1 100 Continue\r\n\r\n")
			_, err := io.ReadAll(request.Body)
			require.Error(t, err, "an owner that resumes must not get the request too")
		})
	}
}

// acceptHeaders waits for the headers of a request. On a busy machine, a sender can give up a connection before that.
func acceptHeaders(t *testing.T, listener net.Listener) (net.Conn, *http.Request) {
	t.Helper()
	for {
		conn, err := listener.Accept()
		require.NoError(t, err)
		t.Cleanup(func() { _ = conn.Close() })
		if request, err := http.ReadRequest(bufio.NewReader(conn)); err == nil {
			return conn, request
		}
	}
}

func TestARequestThatWasAcceptedIsNotRepeated(t *testing.T) {
	s := newSite(t)
	a, b := s.start(nil), s.start(nil)
	s.claim(a.address)
	var calls atomic.Int64
	a.serve(func(http.ResponseWriter, *http.Request) {
		if calls.Add(1) == 1 {
			panic(http.ErrAbortHandler) // closes the connection
		}
	})
	require.Equal(t, "502 "+errNoResponse.Error(), b.post("tea", "")())
	require.EqualValues(t, 1, calls.Load())
}

func TestTheWaitDoesNotLimitAnAcceptedRequest(t *testing.T) {
	s := newSite(t)
	a, b := s.start(nil), s.start(nil)
	s.claim(a.address)
	waiting, expire := context.WithCancel(t.Context())
	defer expire()
	a.serve(func(w http.ResponseWriter, r *http.Request) {
		expire()
		select {
		case <-time.After(100 * time.Millisecond):
			echo("a")(w, r)
		case <-r.Context().Done():
		}
	})
	w := httptest.NewRecorder()
	require.NoError(t, b.directory.Do(waiting, "tea", func(waiting context.Context, owner balancer.Owner) error {
		request := httptest.NewRequest(http.MethodPost, "/v1/rooms/tea", nil)
		return b.forward(waiting, call{w, request, []byte("hi"), "tea", func() {}}, owner.Address)
	}))
	require.Equal(t, "a: hi", w.Body.String())
}

func TestRouteRespondsIfNoHandlerDoes(t *testing.T) {
	s := newSite(t)
	post := func(room, body string) string { // A new router has read the latest claim.
		return s.start(&Options{MaxWait: 50 * time.Millisecond, MaxBodyBytes: 5}).post(room, body)()
	}
	_, err := s.etcd.Put(t.Context(), "/tenure/v1/"+s.group.String()+"/control/partitions", `{"partitions":["tea"]}`)
	require.NoError(t, err)
	// On a busy machine, the wait can be over before the first lookup.
	final := func(room string) string { return s.start(nil).post(room, "")() }
	require.Equal(t, "503 no owner of the partition has accepted the request", post("tea", "hello"))
	require.Equal(t, "413 the request's body is too large", post("tea", "hello!"))
	require.Equal(t, "404 unknown partition", final("golf"))
	s.claim("127.0.0.1:1")
	require.Equal(t, "503 no owner of the partition has accepted the request", post("tea", ""), "connections are refused")
	for _, address := range []string{"", "unix:/run/chat", "http://a:80/rooms", "a"} {
		s.claim(address)
		require.Equal(t, "500 the partition's owner has no valid address", final("tea"), address)
	}

	request := httptest.NewRequest(http.MethodPost, "/", strings.NewReader("room=tea"))
	request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	w := httptest.NewRecorder()
	s.start(nil).Route(w, request, request.FormValue("room"))
	require.Equal(t, errBodyConsumed.Error()+"\n", w.Body.String())

	request, w = httptest.NewRequest(http.MethodPost, "/", strings.NewReader("tea:hello")), httptest.NewRecorder()
	_, err = io.CopyN(io.Discard, request.Body, 4)
	require.NoError(t, err)
	s.start(nil).Route(w, request, "tea")
	require.Equal(t, errBodyConsumed.Error()+"\n", w.Body.String(), "a part of the body was read")

	_, err = Open(t.Context(), s.etcd, s.group, &Options{MaxWait: -1, MaxBodyBytes: -1})
	require.ErrorContains(t, err, "Options.MaxWait")
	require.ErrorContains(t, err, "Options.MaxBodyBytes")
}

func TestServeFailsInAMemberWithoutAnAddress(t *testing.T) {
	s := newSite(t)
	a := s.start(nil)
	ctx, stop := context.WithTimeout(t.Context(), testTimeout)
	defer stop()
	failures := make(chan error, 1)
	member, err := balancer.New(s.etcd, s.group, balancer.Fixed("tea"),
		func(ctx context.Context, p *balancer.Partition) error {
			failures <- a.Serve(ctx, p, echo("a"))
			stop()
			return nil
		}, &balancer.Options{Logger: zap.NewNop()})
	require.NoError(t, err)
	require.NoError(t, member.Run(ctx))
	require.ErrorIs(t, await(t, failures), balancer.ErrNoAddress)
}

func TestAPartitionIsServedOnce(t *testing.T) {
	s := newSite(t)
	a := s.start(nil)
	s.claim(a.address)
	a.serve(echo("first"))
	require.Equal(t, "200 first:", a.post("tea", "")())
	err := balancertest.NewPartition("tea", nil).Run(func(ctx context.Context, p *balancer.Partition) error {
		return a.Serve(ctx, p, echo("second"))
	})
	require.ErrorContains(t, err, "already served")
}

func TestWebSocketsAndTLS(t *testing.T) {
	s := newSite(t)
	a := s.unstarted(nil)
	a.http.StartTLS()
	roots := x509.NewCertPool()
	roots.AddCert(a.http.Certificate())
	b := s.start(&Options{MaxWait: testTimeout, TLS: &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}})
	s.claim(a.http.URL)
	a.serve(func(w http.ResponseWriter, r *http.Request) {
		conn, err := new(websocket.Upgrader).Upgrade(w, r, nil)
		if err != nil {
			return
		}
		defer func() { _ = conn.Close() }()
		kind, text, _ := conn.ReadMessage()
		_ = conn.WriteMessage(kind, append(text, '!'))
	})
	conn, response, err := new(websocket.Dialer).DialContext(t.Context(), "ws://"+b.address+"/v1/rooms/tea", nil)
	require.NoError(t, err)
	defer func() { _ = errors.Join(response.Body.Close(), conn.Close()) }()
	require.NoError(t, conn.WriteMessage(websocket.TextMessage, []byte("hello")))
	_, text, err := conn.ReadMessage()
	require.NoError(t, err)
	require.Equal(t, "hello!", string(text))
}

func TestCloseAbortsForwardedStreams(t *testing.T) {
	s := newSite(t)
	a, b := s.start(nil), s.start(nil)
	s.claim(a.address)
	began, ended := make(chan struct{}), make(chan struct{})
	a.serve(func(w http.ResponseWriter, r *http.Request) {
		_ = http.NewResponseController(w).Flush()
		close(began)
		<-r.Context().Done()
		close(ended)
	})
	response, err := b.http.Client().Get(b.http.URL + "/v1/rooms/tea")
	require.NoError(t, err)
	defer func() { _ = response.Body.Close() }()
	await(t, began)
	b.Close()
	await(t, ended)
	_, err = io.ReadAll(response.Body)
	require.Error(t, err, "the client must not take the response for complete")
}

func TestAHandlerRoutesAChangedRequestToAnotherPartition(t *testing.T) {
	s := newSite(t)
	a, b := s.start(nil), s.start(nil)
	s.claim(a.address)
	//nolint:gosec // No browser reads the response.
	a.serve(func(w http.ResponseWriter, r *http.Request) { _, _ = fmt.Fprintln(w, r.URL) })
	toTea := func(w http.ResponseWriter, r *http.Request) {
		r = r.Clone(r.Context())
		r.URL.Path, r.URL.RawQuery = "/rooms/tea", "from=lobby"
		b.Route(w, r, "tea")
	}
	lobby := &served{ctx: t.Context(), owned: t.Context(), handler: http.HandlerFunc(toTea)}
	require.True(t, b.add("lobby", lobby))
	require.Equal(t, "200 /rooms/tea?from=lobby", b.post("lobby", "")())

	w := httptest.NewRecorder()
	toTea(w, httptest.NewRequest(http.MethodPost, "/v1/rooms/lobby", nil))
	require.Equal(t, errOtherPartition.Error()+"\n", w.Body.String(), "a change before Route may be that of middleware")
}

func TestAServerOfAnotherDeploymentRefusesARequest(t *testing.T) {
	t.Parallel()
	for _, differs := range []string{"group", "prefix"} {
		t.Run(differs, func(t *testing.T) {
			s := newSite(t)
			other, options := *s, &Options{Prefix: "/other"}
			if differs == "group" {
				other.group.Name, options = "other", nil
			}
			stranger, b := other.start(options), s.start(nil)
			require.True(t, stranger.add("tea", &served{ctx: t.Context(), owned: t.Context(), handler: echo("stranger")}))
			s.claim(stranger.address)
			answer := b.post("tea", "hello")
			await(t, stranger.refused)
			b.serve(echo("b"))
			require.Equal(t, "200 b: hello", answer())
		})
	}
}

// timedResponse reports its write deadlines.
type timedResponse struct {
	*httptest.ResponseRecorder

	deadlines chan time.Time
}

func (r timedResponse) SetWriteDeadline(deadline time.Time) error {
	r.deadlines <- deadline
	return nil
}

func TestTheWaitDoesNotUseUpTheWriteTimeout(t *testing.T) {
	t.Parallel()
	route := func(v *server, w http.ResponseWriter) <-chan struct{} {
		config := &http.Server{WriteTimeout: time.Millisecond, ReadHeaderTimeout: time.Minute}
		ctx := context.WithValue(v.t.Context(), http.ServerContextKey, config)
		returned := make(chan struct{})
		go func() {
			defer close(returned)
			v.Route(w, httptest.NewRequestWithContext(ctx, http.MethodPost, "/v1/rooms/tea", nil), "tea")
		}()
		return returned
	}
	for _, name := range []string{"from the owner", "from another server"} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t)
			a := s.start(nil)
			first := a
			if name != "from the owner" {
				first = s.start(nil)
			}
			w := timedResponse{httptest.NewRecorder(), make(chan time.Time, 2)}
			returned := route(first, w)
			require.Zero(t, await(t, w.deadlines))
			waited := time.Now()
			require.True(t, a.add("tea", &served{ctx: t.Context(), owned: t.Context(), handler: echo("a")}))
			s.claim(a.address)
			await(t, returned)
			require.True(t, await(t, w.deadlines).After(waited))
			require.Equal(t, "a: ", w.Body.String())
		})
	}
	t.Run("without access to the deadline", func(t *testing.T) {
		w := httptest.NewRecorder()
		await(t, route(newSite(t).start(&Options{MaxWait: time.Hour}), w))
		require.Equal(t, http.StatusServiceUnavailable, w.Code)
	})
}
