package health

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	stdlog "log"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/internal/connlimit"
	"github.com/tenure-go/tenure/internal/loglimit"
	"github.com/tenure-go/tenure/internal/validate"
)

const (
	// Clients are unauthenticated, so the server limits the time to send a request's header, to send its body and read
	// the response, and to send the next request.
	headerTimeout  = 5 * time.Second
	requestTimeout = 30 * time.Second
	idleTimeout    = 2 * time.Minute

	// maxHeaderBytes leaves room for the cookies of an authenticating proxy. A parsed header can take 25 times as much.
	maxHeaderBytes = 16 << 10
)

// ServerOptions configures a [Server].
type ServerOptions struct {
	// Gatherer provides the program's own metrics, as in [Options]. Defaults to [prometheus.DefaultGatherer].
	Gatherer prometheus.Gatherer

	// AllowedHosts lists further host names that requests may use, without a port. "*.example.com" allows all subdomains
	// of example.com. IP addresses, localhost, this machine's name, names without a dot, and names that end in .svc or
	// .svc.cluster.local are always allowed, which is enough for the kubelet and for Prometheus in Kubernetes. Other
	// names get status 421, so that a website cannot read the responses through a visitor's browser (DNS rebinding).
	AllowedHosts []string

	// Fallback serves all other requests, within the same limits, to the same anonymous clients. It should return when
	// the request's context is canceled. Defaults to status 404.
	Fallback http.Handler

	// Logger logs the address, and errors of connections. Defaults to warnings and errors in [log/slog.Default].
	Logger *zap.Logger
}

// Server serves a [Handler] over plain HTTP to clients that it does not trust. It is safe for concurrent use.
//
// A client has 5 s to send a header of about 16 KiB at most, 30 s to read the response, and 2 minutes to send its next
// request. The server keeps at most 128 connections, and fewer if their responses are large. A further one evicts a
// connection of the address that uses the most, so one client can neither exhaust the memory nor lock out the probes.
type Server struct {
	handler *Handler
	address net.Addr
	server  *http.Server
	serving sync.WaitGroup
}

// Listen starts a server on a TCP address, such as "localhost:9090", or ":9090" for all interfaces. The server is
// alive, but not ready until [Server.Add] is called. It runs until [Server.Close], so that it keeps responding while
// the members drain. options may be nil.
//
// Errors: [tenure.ErrInvalidArgument] if the address is not HOST:PORT or an option is invalid, and those of
// [net.Listen].
func Listen(address string, options *ServerOptions) (*Server, error) {
	if options == nil {
		options = &ServerOptions{}
	}

	// For an empty address, net.Listen would pick a random port on all interfaces.
	var problems validate.Problems
	_, port, _ := net.SplitHostPort(address)
	problems.At("address").Check(port != "", "", address, "HOST:PORT or :PORT, such as localhost:9090")

	for i, host := range options.AllowedHosts {
		problems.Element("options.AllowedHosts", i).
			Check(validate.IsHostPattern(host), "", host, "a host name without a port, such as orders.example.com")
	}

	if err := problems.Err(); err != nil {
		return nil, fmt.Errorf("health: %w", err)
	}

	listener, err := new(net.ListenConfig).Listen(context.Background(), "tcp", address)
	if err != nil {
		return nil, fmt.Errorf("health: %w", err)
	}

	return serve(listener, options), nil
}

func serve(listener net.Listener, options *ServerOptions) *Server {
	log := loglimit.New(options.Logger)

	s := &Server{handler: NewHandler(&Options{Gatherer: options.Gatherer}), address: listener.Addr()}
	if options.Fallback != nil {
		s.handler.routes.Handle("/", options.Fallback)
	}

	s.server = &http.Server{
		Handler:           checkHost(options.AllowedHosts, s.handler),
		ErrorLog:          stdlog.New(errorLog{log: log}, "", 0),
		ReadHeaderTimeout: headerTimeout,
		ReadTimeout:       requestTimeout,
		WriteTimeout:      requestTimeout,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    maxHeaderBytes,
	}

	connlimit.New(connlimit.ForProbes).Attach(s.server)

	s.serving.Go(func() {
		if err := s.server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
			log.Error("serving metrics and probes failed", zap.Error(err))
		}
	})

	log.Info("serving /metrics, /healthz and /readyz", zap.Stringer("address", s.address))
	return s
}

// Add includes a checker in the probes and the metrics. See [Handler.Add].
func (s *Server) Add(name string, checker Checker) error { return s.handler.Add(name, checker) }

// Remove excludes a checker from the probes and the metrics. See [Handler.Remove].
func (s *Server) Remove(name string) { s.handler.Remove(name) }

// Addr returns the server's address. If Listen was given port 0, it has the port that was picked.
func (s *Server) Addr() net.Addr { return s.address }

// Close closes the port and all connections immediately. It may be called more than once.
func (s *Server) Close() {
	// Nothing can be done about a port that fails to close.
	_ = s.server.Close()
	s.serving.Wait()
}

// errorLog logs the errors that net/http reports for connections.
type errorLog struct{ log *zap.Logger }

func (l errorLog) Write(text []byte) (int, error) {
	l.log.Warn("serving a connection failed", zap.ByteString("error", bytes.TrimSpace(text)))
	return len(text), nil
}
