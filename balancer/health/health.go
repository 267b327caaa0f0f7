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

// livenessTimeout is how long /healthz waits for all members together.
const livenessTimeout = 5 * time.Second

// Checker is a member of package balancer, a consumer or a job. A program can also implement it to add custom checks.
// Probe responses include the text of its errors.
type Checker interface {
	// Alive returns an error if the process should be restarted. It must return when ctx is canceled.
	Alive(ctx context.Context) error

	// Ready returns an error if the member cannot do its work now. It must not block.
	Ready() error

	// Metrics returns the member's metrics, or nil if it has none.
	Metrics() prometheus.Collector
}

// Options configures a [Handler].
type Options struct {
	// Gatherer provides the program's own metrics. Do not register the members' metrics with it. Defaults to
	// [prometheus.DefaultGatherer], which includes the metrics of the Go runtime and the process.
	Gatherer prometheus.Gatherer
}

// Handler serves GET /healthz, /readyz and /metrics, and responds to other paths with 404. It is safe for concurrent
// use.
type Handler struct {
	routes   *http.ServeMux
	registry *prometheus.Registry

	mu      sync.Mutex
	members []added
	started bool // a member was added, even if it was removed again
}

type added struct {
	Checker

	name    string
	metrics prometheus.Collector
}

// NewHandler returns a handler without members. It is alive, but not ready. options may be nil.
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

// Add includes a member in the probes and the metrics. Add all members before running the first one, so that the
// process does not become ready too early. A non-empty name prefixes the member's errors in responses.
//
// Errors: [tenure.ErrInvalidArgument] if member is nil, the name is in use, or the metrics collide with those of
// another member, as for two members of the same group.
func (h *Handler) Add(name string, member Checker) error {
	if member == nil {
		return &tenure.ArgumentError{Field: "member", Value: "nil", Want: "a member, a consumer or a job"}
	}

	h.mu.Lock()
	defer h.mu.Unlock()

	if h.index(name) >= 0 {
		return &tenure.ArgumentError{Field: "name", Value: name, Want: "one that is not in use: call Remove first"}
	}

	metrics := member.Metrics()
	if metrics != nil {
		if err := h.registry.Register(metrics); err != nil {
			return fmt.Errorf("%w: the metrics of %q cannot be registered, want at most one member of each group: %w",
				tenure.ErrInvalidArgument, name, err)
		}
	}

	h.members = append(h.members, added{member, name, metrics})
	h.started = true
	return nil
}

// Remove excludes a member from the probes and the metrics. Call it if the process continues after the member's Run has
// returned. It does nothing for an unknown name. The process stays ready when its last member is removed.
func (h *Handler) Remove(name string) {
	h.mu.Lock()
	defer h.mu.Unlock()

	i := h.index(name)
	if i < 0 {
		return
	}

	if metrics := h.members[i].metrics; metrics != nil {
		h.registry.Unregister(metrics)
	}

	h.members = slices.Delete(h.members, i, i+1)
}

func (h *Handler) index(name string) int {
	return slices.IndexFunc(h.members, func(m added) bool { return m.name == name })
}

// ServeHTTP implements [http.Handler].
func (h *Handler) ServeHTTP(response http.ResponseWriter, request *http.Request) {
	h.routes.ServeHTTP(response, request)
}

func (h *Handler) current() (members []added, started bool) {
	h.mu.Lock()
	defer h.mu.Unlock()

	return slices.Clone(h.members), h.started
}

func (h *Handler) healthz(response http.ResponseWriter, request *http.Request) {
	ctx, cancel := context.WithTimeout(request.Context(), livenessTimeout)
	defer cancel()

	members, _ := h.current()
	var reasons []error
	for _, m := range members {
		if err := m.Alive(ctx); err != nil {
			reasons = append(reasons, m.named(err))
			if ctx.Err() != nil {
				// The others would fail only because this one has used up the time.
				break
			}
		}
	}

	respond(response, reasons)
}

func (h *Handler) readyz(response http.ResponseWriter, _ *http.Request) {
	members, started := h.current()
	var reasons []error
	if !started {
		reasons = append(reasons, errors.New("the process is starting: no member has been added yet"))
	}

	for _, m := range members {
		if err := m.Ready(); err != nil {
			reasons = append(reasons, m.named(err))
		}
	}

	respond(response, reasons)
}

func (m added) named(err error) error {
	if m.name == "" {
		return err
	}

	return fmt.Errorf("%s: %w", m.name, err)
}

func respond(response http.ResponseWriter, reasons []error) {
	if err := errors.Join(reasons...); err != nil {
		http.Error(response, err.Error(), http.StatusServiceUnavailable)
		return
	}

	// The client may have disconnected.
	_, _ = fmt.Fprintln(response, "ok")
}
