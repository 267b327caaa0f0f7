// Package status serves the status of a process over HTTP: /metrics for Prometheus, and /healthz and /readyz for
// probes. The server starts before the process connects to etcd, so that it responds to probes from the start.
package status

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	stdlog "log"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/balancer/health"
	"github.com/tenure-go/tenure/cmd/tenure/internal/limits"
	"github.com/tenure-go/tenure/internal/authfail"
)

const (
	// Clients are unauthenticated, so the server limits the time to send a request's header, to send its body and read
	// the response, and to send the next request.
	headerTimeout  = 5 * time.Second
	requestTimeout = 30 * time.Second
	idleTimeout    = 2 * time.Minute

	maxHeaderBytes = 64 << 10

	// connectionLimit is enough for probes, Prometheus and several browsers.
	connectionLimit = 128
)

// MaxConnections returns the maximum number of connections of a server.
func MaxConnections() int { return limits.ClampConnections(connectionLimit) }

// Source provides what a server serves.
type Source struct {
	Metrics prometheus.Collector

	// Alive returns an error if the process must be restarted. Defaults to nil: a process that responds is alive.
	Alive func(context.Context) error

	// Ready returns an error if the process cannot do its work now.
	Ready func() error

	// Page serves all other paths. Defaults to nil: they are not found.
	Page http.Handler
}

// Server serves the status of a process. SetSource and Close do nothing for a nil Server.
type Server struct {
	url      string
	registry *prometheus.Registry
	health   *health.Handler
	server   *http.Server
	served   chan struct{}

	source       atomic.Pointer[Source]
	authFailures *authfail.Log
}

// Listen starts a server on an address, such as localhost:9090 or :9090. Besides [Source].Alive, /healthz checks
// authFailures.
//
// hosts lists additional host names that requests may use. IP addresses, localhost, this machine's name, names without
// a dot, and Kubernetes service names ending in .svc or .svc.cluster.local are always allowed. A name such as
// *.example.com allows all subdomains of example.com.
func Listen(
	ctx context.Context, address string, hosts []string, authFailures *authfail.Log, log *zap.Logger,
) (*Server, error) {
	var config net.ListenConfig
	listener, err := config.Listen(ctx, "tcp", address)
	if err != nil {
		return nil, fmt.Errorf("listen on %s: %w", address, err)
	}

	return serve(ctx, listener, hosts, authFailures, log), nil
}

func serve(
	ctx context.Context, listener net.Listener, hosts []string, authFailures *authfail.Log, log *zap.Logger,
) *Server {
	s := &Server{
		url:          "http://" + listener.Addr().String(),
		registry:     prometheus.NewRegistry(),
		served:       make(chan struct{}),
		authFailures: authFailures,
	}

	s.source.Store(&Source{Ready: func() error { return errors.New("the process is starting") }})
	s.registry.MustRegister(collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	s.health = health.NewHandler(&health.Options{Gatherer: s.registry})

	// Adding the first checker cannot fail if it has no metrics.
	_ = s.health.Add("", process{server: s})

	mux := http.NewServeMux()
	for pattern, handler := range s.Routes() {
		mux.Handle(pattern, handler)
	}

	mux.HandleFunc("/", s.page)

	s.server = &http.Server{
		Handler:           checkHost(hosts, mux),
		ErrorLog:          stdlog.New(errorLog{log: log}, "", 0),
		ReadHeaderTimeout: headerTimeout,
		ReadTimeout:       requestTimeout,
		WriteTimeout:      requestTimeout,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    maxHeaderBytes,
		BaseContext:       func(net.Listener) context.Context { return context.WithoutCancel(ctx) },
	}

	limits.NewConnections(connectionLimit).Attach(s.server)

	go func() {
		defer close(s.served)

		if err := s.server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
			log.Error("serving metrics and probes failed", zap.Error(err))
		}
	}()

	log.Info("serving /metrics, /healthz and /readyz", zap.Stringer("address", listener.Addr()))
	return s
}

// Routes returns the server's own handlers, keyed by [http.ServeMux] pattern. [Source].Page serves all other paths.
func (s *Server) Routes() map[string]http.Handler {
	return map[string]http.Handler{
		"GET /metrics": http.HandlerFunc(func(response http.ResponseWriter, request *http.Request) {
			s.health.ServeHTTP(countedResponse{ResponseWriter: response, request: request}, request)
		}),
		"GET /healthz": s.health,
		"GET /readyz":  s.health,
	}
}

// countedResponse charges a response to its connection's memory limit while the client reads it.
type countedResponse struct {
	http.ResponseWriter

	request *http.Request
}

func (r countedResponse) Write(text []byte) (int, error) {
	limits.Charge(r.request.Context(), cap(text))
	defer limits.Charge(r.request.Context(), 0)

	return r.ResponseWriter.Write(text) //nolint:wrapcheck // It is an io.Writer.
}

// checkHost rejects requests for unknown host names, to prevent DNS rebinding: another site could point its own name at
// this server, and a browser that can reach the server would then let that site's scripts read the responses. The names
// that are always allowed cannot be public. A service's short name, such as monitor.shop, can be.
func checkHost(allowed []string, next http.Handler) http.Handler {
	if own, err := os.Hostname(); err == nil {
		allowed = append(slices.Clone(allowed), own)
	}

	return http.HandlerFunc(func(response http.ResponseWriter, request *http.Request) {
		host := strings.ToLower(request.Host)
		if name, _, err := net.SplitHostPort(host); err == nil {
			host = name
		}

		if isAlwaysAllowed(host) || slices.ContainsFunc(allowed, func(name string) bool { return matches(host, name) }) {
			next.ServeHTTP(response, request)
			return
		}

		http.Error(response, fmt.Sprintf("the host name %.100q is not allowed: use the IP address, localhost or, in a "+
			"cluster, NAME.NAMESPACE.svc, or start tenure with this name in --allowed-hosts", host),
			http.StatusMisdirectedRequest)
	})
}

// isAlwaysAllowed reports whether a host is an IP address, or a name that cannot be registered in the public DNS.
func isAlwaysAllowed(host string) bool {
	_, err := netip.ParseAddr(strings.Trim(host, "[]"))
	isAddress := err == nil

	hasLocalSuffix := slices.ContainsFunc([]string{".localhost", ".svc", ".svc.cluster.local"}, func(local string) bool {
		return strings.HasSuffix(host, local)
	})

	return isAddress || hasLocalSuffix || !strings.Contains(host, ".")
}

// matches reports whether a host in lower case matches an allowed name, which may begin with "*.".
func matches(host, name string) bool {
	name = strings.ToLower(name)
	isSubdomain := strings.HasPrefix(name, "*.") && strings.HasSuffix(host, name[1:])

	return name == host || isSubdomain
}

// errorLog logs the errors that net/http reports for connections.
type errorLog struct{ log *zap.Logger }

func (l errorLog) Write(text []byte) (int, error) {
	l.log.Warn("serving a connection failed", zap.ByteString("error", bytes.TrimSpace(text)))
	return len(text), nil
}

// URL returns the URL of the server's page.
func (s *Server) URL() string { return s.url }

// SetSource sets what the server serves. Until then it only reports that the process is starting. Call it at most once.
func (s *Server) SetSource(source Source) {
	if s == nil {
		return
	}

	s.source.Store(&source)
	s.registry.MustRegister(source.Metrics)
}

// Close stops the server immediately.
func (s *Server) Close() {
	if s == nil {
		return
	}

	// An error concerns only the connections that it closes.
	_ = s.server.Close()
	<-s.served
}

// process is the only checker of a server's [health.Handler]. It is registered before the server has a source.
type process struct{ server *Server }

func (p process) Alive(ctx context.Context) (err error) {
	if alive := p.server.source.Load().Alive; alive != nil {
		err = alive(ctx)
	}

	return errors.Join(err, p.server.authFailures.Err())
}

func (p process) Ready() error { return p.server.source.Load().Ready() }

func (process) Metrics() prometheus.Collector { return nil } //nolint:ireturn // SetSource registers the metrics.

func (s *Server) page(response http.ResponseWriter, request *http.Request) {
	if page := s.source.Load().Page; page != nil {
		page.ServeHTTP(response, request)
		return
	}

	http.NotFound(response, request)
}
