// Package status serves the status of a process over HTTP: /metrics for Prometheus, and /healthz and /readyz for
// probes. The server starts before the process connects to etcd, so that it responds to probes from the start.
package status

import (
	"context"
	"errors"
	"net/http"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/balancer/health"
	"github.com/tenure-go/tenure/internal/authfail"
)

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
	server   *health.Server
	registry *prometheus.Registry

	source       atomic.Pointer[Source]
	authFailures *authfail.Log
}

// Listen starts a server on an address, such as localhost:9090 or :9090. Besides [Source].Alive, /healthz checks
// authFailures. For hosts, see [health.ServerOptions].AllowedHosts.
func Listen(address string, hosts []string, authFailures *authfail.Log, log *zap.Logger) (_ *Server, err error) {
	s := &Server{registry: prometheus.NewRegistry(), authFailures: authFailures}
	s.source.Store(&Source{Ready: func() error { return errors.New("the process is starting") }})
	s.registry.MustRegister(collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))

	s.server, err = health.Listen(address, &health.ServerOptions{
		Gatherer: s.registry, AllowedHosts: hosts, Fallback: http.HandlerFunc(s.page), Logger: log,
	})
	if err != nil {
		return nil, err
	}

	// Adding the first checker cannot fail if it has no metrics.
	_ = s.server.Add("", process{server: s})
	return s, nil
}

// URL returns the URL of the server's page.
func (s *Server) URL() string { return "http://" + s.server.Addr().String() }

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

	s.server.Close()
}

// process is the only checker of the [health.Server]. It is registered before the server has a source.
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
