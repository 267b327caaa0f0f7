package health

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/tenure-go/tenure"
)

// livenessTimeout is how long /healthz waits for all checkers together.
const livenessTimeout = 5 * time.Second

// Checker is a member of package balancer, a consumer or a job. A program can also implement it to add custom checks.
// Probe responses include the text of its errors.
type Checker interface {
	// Alive returns an error if the process should be restarted. It must return when ctx is canceled.
	Alive(ctx context.Context) error

	// Ready returns an error if the checker cannot do its work now. It must not block.
	Ready() error

	// Metrics returns the checker's metrics, or nil if it has none.
	Metrics() prometheus.Collector
}

// Options configures a [Handler].
type Options struct {
	// Gatherer provides the program's own metrics. Do not register the checkers' metrics with it. Defaults to
	// [prometheus.DefaultGatherer], which includes the metrics of the Go runtime and the process.
	Gatherer prometheus.Gatherer
}

// Handler serves GET /healthz, /readyz and /metrics, and responds to other paths with 404. It is safe for concurrent
// use.
//
// Most programs should call [Listen] instead. A program that mounts a Handler in its own server must do what a [Server]
// does: limit the number of connections, the size of headers and the time for each request, and check the Host header.
// For an [http.Server], set ReadHeaderTimeout, ReadTimeout, WriteTimeout, IdleTimeout and MaxHeaderBytes, and do not
// let one client take all connections.
type Handler struct {
	routes   *http.ServeMux
	registry *prometheus.Registry // has the metrics of the checkers

	mu      sync.Mutex
	entries []entry
	started bool // a checker was added, even if it was removed again
}

// entry is a checker that was added to a handler.
type entry struct {
	name    string
	checker Checker
	metrics prometheus.Collector // as registered; nil if there are none
}

// NewHandler returns a handler without checkers. It is alive, but not ready. options may be nil.
func NewHandler(options *Options) *Handler {
	own := prometheus.DefaultGatherer
	if options != nil && options.Gatherer != nil {
		own = options.Gatherer
	}

	h := &Handler{routes: http.NewServeMux(), registry: prometheus.NewRegistry()}
	h.routes.HandleFunc("GET /healthz", h.healthz)
	h.routes.HandleFunc("GET /readyz", h.readyz)
	h.routes.Handle("GET /metrics", newMetrics(h.registry, own))
	return h
}

// Add includes a checker in the probes and the metrics. Add all checkers before running the first one, so that the
// process does not become ready too early. A non-empty name prefixes the checker's errors in responses.
//
// Errors: [tenure.ErrInvalidArgument] if checker is nil, the name is in use, or the metrics collide with those of
// another checker, as for two members of the same group.
func (h *Handler) Add(name string, checker Checker) error {
	if checker == nil {
		return &tenure.ArgumentError{Field: "checker", Value: "nil", Want: "a member, a consumer or a job"}
	}

	h.mu.Lock()
	defer h.mu.Unlock()

	if h.index(name) >= 0 {
		return &tenure.ArgumentError{Field: "name", Value: name, Want: "one that is not in use: call Remove first"}
	}

	metrics := checker.Metrics()
	if metrics != nil {
		if err := h.registry.Register(metrics); err != nil {
			return fmt.Errorf("%w: the metrics of %q cannot be registered, want at most one member of each group: %w",
				tenure.ErrInvalidArgument, name, err)
		}
	}

	h.entries = append(h.entries, entry{name: name, checker: checker, metrics: metrics})
	h.started = true
	return nil
}

// Remove excludes a checker from the probes and the metrics. Call it if the process continues after the Run of a
// member, consumer or job has returned. It does nothing for an unknown name. The process stays ready when its last
// checker is removed.
func (h *Handler) Remove(name string) {
	h.mu.Lock()
	defer h.mu.Unlock()

	i := h.index(name)
	if i < 0 {
		return
	}

	if metrics := h.entries[i].metrics; metrics != nil {
		h.registry.Unregister(metrics)
	}

	h.entries = slices.Delete(h.entries, i, i+1)
}

func (h *Handler) index(name string) int {
	return slices.IndexFunc(h.entries, func(e entry) bool { return e.name == name })
}

// ServeHTTP implements [http.Handler].
func (h *Handler) ServeHTTP(response http.ResponseWriter, request *http.Request) {
	h.routes.ServeHTTP(response, request)
}

// snapshot returns a copy of the entries, so that a slow checker blocks neither Add nor the other probe.
func (h *Handler) snapshot() (entries []entry, started bool) {
	h.mu.Lock()
	defer h.mu.Unlock()

	return slices.Clone(h.entries), h.started
}

func (h *Handler) healthz(response http.ResponseWriter, request *http.Request) {
	ctx, cancel := context.WithTimeout(request.Context(), livenessTimeout)
	defer cancel()

	entries, _ := h.snapshot()
	var reasons []error
	for _, e := range entries {
		if err := e.checker.Alive(ctx); err != nil {
			reasons = append(reasons, e.named(err))

			// If this checker hangs until the timeout, the remaining ones would fail too, and be blamed for it.
			if ctx.Err() != nil {
				break
			}
		}
	}

	respond(response, reasons)
}

func (h *Handler) readyz(response http.ResponseWriter, _ *http.Request) {
	entries, started := h.snapshot()
	var reasons []error
	if !started {
		reasons = append(reasons, errors.New("the process has no member yet: it is starting, or waits for etcd or a hub"))
	}

	for _, e := range entries {
		if err := e.checker.Ready(); err != nil {
			reasons = append(reasons, e.named(err))
		}
	}

	respond(response, reasons)
}

func (e entry) named(err error) error {
	if e.name == "" {
		return err
	}

	return fmt.Errorf("%s: %w", e.name, err)
}

func respond(response http.ResponseWriter, reasons []error) {
	if err := errors.Join(reasons...); err != nil {
		http.Error(response, err.Error(), http.StatusServiceUnavailable)
		return
	}

	// The client may have disconnected.
	_, _ = fmt.Fprintln(response, "ok")
}
