package faultproxy

import (
	"context"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strconv"
	"sync"
	"testing"

	"google.golang.org/grpc/codes"
)

// HTTP is a proxy that forwards each gRPC request separately, like nginx or the sidecar of a service mesh. So it can
// respond in the server's place. It uses no TLS. Its methods are safe for concurrent use.
type HTTP struct {
	server  *httptest.Server
	forward *httputil.ReverseProxy

	mu      sync.Mutex
	handler http.Handler
	route   context.Context // canceled when the handler is replaced
	cancel  context.CancelFunc
}

// NewHTTP starts a proxy for target (host and port), and closes it when the test ends.
func NewHTTP(tb testing.TB, target string) *HTTP {
	tb.Helper()

	var protocols http.Protocols
	protocols.SetUnencryptedHTTP2(true)
	transport := &http.Transport{Protocols: &protocols}

	p := &HTTP{forward: httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: target})}
	p.forward.Transport = transport
	p.forward.ErrorLog = log.New(io.Discard, "", 0)
	p.forward.ModifyResponse = keepStatus

	p.handler = p.forward
	p.route, p.cancel = context.WithCancel(context.Background())

	p.server = httptest.NewUnstartedServer(p)
	p.server.Config.Protocols = &protocols
	p.server.Start()

	tb.Cleanup(func() {
		_ = p.server.Config.Close() // Close would wait for open gRPC streams.
		p.server.Close()
		transport.CloseIdleConnections()
	})

	return p
}

// keepStatus repeats gRPC's status in the trailers. A server sends a failure as headers that also end the stream, but
// the reverse proxy may end it separately.
func keepStatus(response *http.Response) error {
	if status := response.Header["Grpc-Status"]; status != nil {
		response.Trailer = http.Header{"Grpc-Status": status, "Grpc-Message": response.Header["Grpc-Message"]}
	}

	return nil
}

// Addr returns the host and port of the proxy.
func (p *HTTP) Addr() string { return p.server.Listener.Addr().String() }

// Respond ends the open gRPC streams, and passes new requests to handler instead of the server.
func (p *HTTP) Respond(handler http.Handler) {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.cancel()
	p.handler = handler
	p.route, p.cancel = context.WithCancel(context.Background())
}

// BeforeEach is [HTTP.Heal], but also calls hook before it forwards a request. The calls may be concurrent.
func (p *HTTP) BeforeEach(hook func(*http.Request)) {
	p.Respond(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		hook(r)
		p.forward.ServeHTTP(w, r)
	}))
}

// Heal forwards requests again.
func (p *HTTP) Heal() { p.Respond(p.forward) }

// ServeHTTP implements [http.Handler].
func (p *HTTP) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	p.mu.Lock()
	handler := p.handler
	route := p.route
	p.mu.Unlock()

	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	defer context.AfterFunc(route, cancel)()

	handler.ServeHTTP(w, r.WithContext(ctx))
}

// HTTPStatus responds with an error page, as nginx, HAProxy and Traefik do.
func HTTPStatus(status int) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, http.StatusText(status), status)
	})
}

// GRPCStatus responds with an error of gRPC, as Envoy does according to its documentation.
func GRPCStatus(code codes.Code, message string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/grpc")
		w.Header().Set("Grpc-Status", strconv.Itoa(int(code)))
		w.Header().Set("Grpc-Message", message)
	})
}
