package router

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/balancer/balancertest"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/internal/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/testkit/harness"
)

func TestMain(m *testing.M) { etcdtest.Main(m) }

// testTimeout is the timeout for anything that a test waits for.
const testTimeout = time.Minute

// site is the servers of a group with the partition "tea". The test sets the owner in etcd and the server that serves
// the partition independently, so the two can disagree for as long as it likes.
type site struct {
	t     *testing.T
	etcd  *clientv3.Client
	group tenure.Group
	store *etcdstore.Store
}

func newSite(t *testing.T) *site {
	t.Helper()
	t.Parallel()
	s := &site{t: t, etcd: etcdtest.NewClient(t, etcdtest.Shared()), group: harness.Group(t)}
	var err error
	s.store, err = etcdstore.New(t.Context(), s.etcd, &etcdstore.Options{LeaseTTL: testTimeout})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.store.Close(context.Background())) })
	return s
}

// claim gives the partition a new ownership with an address.
func (s *site) claim(address string) {
	s.t.Helper()
	won, err := s.store.Claim(s.t.Context(), s.group, "owner", []string{"tea"},
		&etcdstore.ClaimOptions{Restart: true, Address: address})
	require.NoError(s.t, err)
	require.Len(s.t, won, 1)
}

// server is an HTTP server with a router.
type server struct {
	*Router

	t       *testing.T
	http    *httptest.Server
	address string
	refused chan struct{} // receives when Route has returned for a forwarded request that it has refused
}

// unstarted returns a server that does not accept connections yet, but has a listener. options may be nil.
func (s *site) unstarted(options *Options) *server {
	s.t.Helper()
	if options == nil {
		options = &Options{MaxWait: testTimeout}
	}
	options.Logger = zaptest.NewLogger(s.t, zaptest.Level(zap.WarnLevel))
	router, err := Open(s.t.Context(), s.etcd, s.group, options)
	require.NoError(s.t, err)
	v := &server{Router: router, t: s.t, refused: make(chan struct{}, 1)}
	mux := http.NewServeMux()
	mux.HandleFunc("/rooms/{room}", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Vary", "Origin") // as middleware would
		router.Route(w, r, r.PathValue("room"))
		if w.Header().Get(refusedHeader) != "" {
			select {
			case v.refused <- struct{}{}:
			default:
			}
		}
	})
	v.http = httptest.NewUnstartedServer(http.StripPrefix("/v1", mux))
	v.address = v.http.Listener.Addr().String()
	s.t.Cleanup(func() {
		router.Close()
		v.http.Close()
	})
	return v
}

func (s *site) start(options *Options) *server {
	s.t.Helper()
	v := s.unstarted(options)
	v.http.Start()
	return v
}

// serve calls Serve. The channel is closed when that has returned.
func (v *server) serve(handler http.HandlerFunc) (*balancertest.Partition, <-chan struct{}) {
	p, returned := balancertest.NewPartition("tea", nil), make(chan struct{})
	go func() {
		defer close(returned)
		_ = p.Run(func(ctx context.Context, p *balancer.Partition) error { return v.Serve(ctx, p, handler) })
	}()
	v.t.Cleanup(func() {
		p.Lose()
		<-returned
	})
	return p, returned
}

// echo answers with a name and the request's body.
func echo(name string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		_, _ = w.Write(append([]byte(name+": "), body...))
	}
}

// post sends a request in the background. The function returns the response's status and body, or the error's text.
func (v *server) post(room, body string) func() string {
	var text string
	var sending sync.WaitGroup
	sending.Go(func() {
		client := http.Client{Transport: v.http.Client().Transport, Timeout: testTimeout}
		response, err := client.Post(v.http.URL+"/v1/rooms/"+room, "text/plain", strings.NewReader(body))
		if err != nil {
			text = err.Error()
			return
		}
		defer func() { _ = response.Body.Close() }()
		answer, _ := io.ReadAll(response.Body)
		text = response.Status[:4] + strings.TrimSpace(string(answer))
	})
	return func() string {
		sending.Wait()
		return text
	}
}

func await[T any](t *testing.T, from <-chan T) T {
	t.Helper()
	select {
	case value := <-from:
		return value
	case <-time.After(testTimeout):
		require.FailNow(t, "timed out")
		panic("unreachable")
	}
}
