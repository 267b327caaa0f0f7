// Package status serves the status of a process over HTTP: /metrics for Prometheus, and /healthz and /readyz for
// probes. The server starts before the process connects to etcd, so that probes are answered from the beginning.
package status

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	stdlog "log"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	dto "github.com/prometheus/client_model/go"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/cmd/tenure/internal/connlimit"
	"github.com/tenure-go/tenure/internal/refusal"
)

const (
	// livenessTimeout is the longest time for [Source].Alive.
	livenessTimeout = 5 * time.Second

	// Clients need no login, so the server limits the time to send the header of a request, to send its body and read the
	// response, and to send the next request.
	headerTimeout  = 5 * time.Second
	requestTimeout = 30 * time.Second
	idleTimeout    = 2 * time.Minute

	maxHeaderBytes = 64 << 10
	maxBodyBytes   = 1 << 20

	// metricsMaxAge is how long collected metrics are reused for other requests.
	metricsMaxAge = 200 * time.Millisecond

	// connectionLimit is enough for probes, Prometheus and several browsers.
	connectionLimit = 128
)

// MaxConnections returns the maximum number of connections of a server.
func MaxConnections() int { return connlimit.Clamp(connectionLimit) }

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
	metrics  http.Handler
	server   *http.Server
	served   chan struct{}

	source   atomic.Pointer[Source]
	refusals *refusal.Log
}

// Access configures who can connect to a server.
type Access struct {
	// TLS is the server's TLS configuration. Defaults to nil: the server uses plain HTTP.
	TLS *tls.Config

	// Hosts are further host names that requests may use. IP addresses, localhost, this machine's own name, names without
	// a dot, and the names of Kubernetes' services that end with .svc or .svc.cluster.local are always allowed. A name
	// such as *.example.com allows all names below example.com.
	Hosts []string
}

// Listen starts a server on an address, such as localhost:9090 or :9090. Besides [Source].Alive, /healthz checks the
// [refusal.Log] of ctx.
func Listen(ctx context.Context, address string, access Access, log *zap.Logger) (*Server, error) {
	var config net.ListenConfig
	listener, err := config.Listen(ctx, "tcp", address)
	if err != nil {
		return nil, fmt.Errorf("listen on %s: %w", address, err)
	}
	return serve(ctx, listener, access, log), nil
}

func serve(ctx context.Context, listener net.Listener, access Access, log *zap.Logger) *Server {
	s := &Server{
		url: "http://" + listener.Addr().String(), registry: prometheus.NewRegistry(), served: make(chan struct{}),
		refusals: refusal.Of(ctx),
	}
	s.source.Store(&Source{Ready: func() error { return errors.New("the process is starting") }})
	s.registry.MustRegister(collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	s.metrics = metrics(s.registry)
	mux := http.NewServeMux()
	for pattern, handler := range s.Routes() {
		mux.Handle(pattern, handler)
	}
	mux.HandleFunc("/", s.page)
	s.server = &http.Server{
		Handler:           http.MaxBytesHandler(access.checkHost(mux), maxBodyBytes),
		ErrorLog:          stdlog.New(errorLog{log}, "", 0),
		ReadHeaderTimeout: headerTimeout, ReadTimeout: requestTimeout, WriteTimeout: requestTimeout,
		IdleTimeout: idleTimeout, MaxHeaderBytes: maxHeaderBytes,
		BaseContext: func(net.Listener) context.Context { return context.WithoutCancel(ctx) },
	}
	connlimit.New(connectionLimit).Attach(s.server)
	if access.TLS != nil {
		s.url = "https://" + listener.Addr().String()
		listener = tls.NewListener(listener, access.TLS)
	}
	go func() {
		defer close(s.served)
		if err := s.server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
			log.Error("serving metrics and probes failed", zap.Error(err))
		}
	}()
	log.Info("serving /metrics, /healthz and /readyz", zap.Stringer("address", listener.Addr()))
	return s
}

// Routes returns the server's own handlers, by their patterns for [http.ServeMux]. [Source].Page serves other paths.
func (s *Server) Routes() map[string]http.Handler {
	return map[string]http.Handler{
		"GET /metrics": s.metrics,
		"GET /healthz": http.HandlerFunc(s.healthz),
		"GET /readyz":  http.HandlerFunc(s.readyz),
	}
}

// metrics serves the metrics of a registry. It encodes them for one client at a time. For a client that reads slowly,
// it keeps only the text. That needs much less memory than the metrics.
func metrics(registry *prometheus.Registry) http.Handler {
	var encoding sync.Mutex
	var gathered time.Time
	var families []*dto.MetricFamily
	var failure error
	latest := prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) {
		if time.Since(gathered) >= metricsMaxAge {
			families, failure = registry.Gather()
			gathered = time.Now()
		}
		return families, failure //nolint:wrapcheck // promhttp writes it into the response.
	})
	handler := promhttp.HandlerFor(latest, promhttp.HandlerOpts{Registry: registry})
	return http.HandlerFunc(func(response http.ResponseWriter, request *http.Request) {
		encoded := &bufferedResponse{ResponseWriter: response}
		func() {
			encoding.Lock()
			defer encoding.Unlock()
			handler.ServeHTTP(encoded, request)
		}()
		connlimit.Use(request.Context(), encoded.body.Cap())
		defer connlimit.Use(request.Context(), 0)
		_, _ = response.Write(encoded.body.Bytes()) // The client may have disconnected.
	})
}

type bufferedResponse struct {
	http.ResponseWriter

	body bytes.Buffer
}

func (r *bufferedResponse) Write(text []byte) (int, error) {
	return r.body.Write(text) //nolint:wrapcheck // It is always nil.
}

// checkHost rejects requests for unknown host names. This prevents DNS rebinding: another site can point its own name
// to this server, and the browser of somebody who can connect then lets that site's scripts read the responses. The
// names that are always allowed are not public. A service's short name, such as monitor.shop, can be.
func (a Access) checkHost(next http.Handler) http.Handler {
	allowed := a.Hosts
	if own, err := os.Hostname(); err == nil {
		allowed = append(slices.Clone(allowed), own)
	}
	return http.HandlerFunc(func(response http.ResponseWriter, request *http.Request) {
		host := strings.ToLower(request.Host)
		if name, _, err := net.SplitHostPort(host); err == nil {
			host = name
		}
		_, err := netip.ParseAddr(strings.Trim(host, "[]"))
		if err == nil || !strings.Contains(host, ".") ||
			slices.ContainsFunc([]string{".localhost", ".svc", ".svc.cluster.local"}, func(local string) bool {
				return strings.HasSuffix(host, local)
			}) ||
			slices.ContainsFunc(allowed, func(name string) bool {
				name = strings.ToLower(name)
				return name == host || strings.HasPrefix(name, "*.") && strings.HasSuffix(host, name[1:])
			}) {
			next.ServeHTTP(response, request)
			return
		}
		http.Error(response, fmt.Sprintf("the host name %.100q is not allowed: use the IP address, localhost or, in a "+
			"cluster, NAME.NAMESPACE.svc, or start tenure with this name in --allowed-hosts", host),
			http.StatusMisdirectedRequest)
	})
}

// errorLog logs the errors that net/http reports for connections.
type errorLog struct{ *zap.Logger }

func (l errorLog) Write(text []byte) (int, error) {
	l.Warn("serving a connection failed", zap.ByteString("error", bytes.TrimSpace(text)))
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
	_ = s.server.Close() // An error concerns only the connections that it closes.
	<-s.served
}

func (s *Server) healthz(response http.ResponseWriter, request *http.Request) {
	var err error
	if alive := s.source.Load().Alive; alive != nil {
		ctx, cancel := context.WithTimeout(request.Context(), livenessTimeout)
		defer cancel()
		err = alive(ctx)
	}
	respond(response, errors.Join(err, s.refusals.Err()))
}

func (s *Server) readyz(response http.ResponseWriter, _ *http.Request) {
	respond(response, s.source.Load().Ready())
}

func (s *Server) page(response http.ResponseWriter, request *http.Request) {
	if page := s.source.Load().Page; page != nil {
		page.ServeHTTP(response, request)
		return
	}
	http.NotFound(response, request)
}

func respond(response http.ResponseWriter, err error) {
	if err != nil {
		http.Error(response, err.Error(), http.StatusServiceUnavailable)
		return
	}
	_, _ = fmt.Fprintln(response, "ok") // The client may have disconnected.
}
