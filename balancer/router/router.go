package router

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/internal/loglimit"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/session"
)

// Options configures a [Router].
type Options struct {
	// Prefix must be the [balancer.Options].Prefix of the group's members. Defaults to TENURE_PREFIX for a client
	// from package etcdenv, and otherwise to "/tenure/v1".
	Prefix string

	// MaxWait is how long a request waits for an owner to accept it. It does not limit the owner's handler. To ride out
	// a crash, it must be at least 2 s longer than the members' lease TTL. Defaults to 30 s.
	MaxWait time.Duration

	// MaxBodyBytes is the maximum size of a request's body, which is kept in memory until an owner accepts it. Defaults
	// to 4 MiB.
	MaxBodyBytes int64

	// TLS configures connections to "https://" addresses. Defaults to the system's root certificates.
	TLS *tls.Config

	// Logger receives the errors of failed requests. Defaults to warnings and errors on standard error.
	Logger *zap.Logger
}

// Router forwards requests to the owners of one group's partitions, and serves the partitions that its process owns. It
// is safe for concurrent use.
type Router struct {
	directory *balancer.Directory
	transport *http.Transport
	options   Options
	scope     string // the prefix and the group, see forwardedHeader
	log       *zap.Logger

	open  context.Context // canceled by Close
	abort context.CancelFunc

	mu     sync.RWMutex
	served map[string]*served // by partition
}

// Open returns a router for a group once it has read the group's ownerships, waiting for etcd if necessary. ctx bounds
// only this first read: the router works until [Router.Close]. The group need not exist yet. options may be nil.
//
// It returns the same errors as [balancer.OpenDirectory].
func Open(ctx context.Context, etcd *clientv3.Client, group tenure.Group, options *Options) (*Router, error) {
	var filled Options
	if options != nil {
		filled = *options
	}
	problems := new(record.Problems).At("Options")
	problems.Check(filled.MaxWait >= 0, "MaxWait", filled.MaxWait, "0 or more")
	problems.Check(filled.MaxBodyBytes >= 0, "MaxBodyBytes", filled.MaxBodyBytes, "0 or more")
	if err := problems.Err(); err != nil {
		return nil, err
	}
	filled.MaxWait, filled.MaxBodyBytes = cmp.Or(filled.MaxWait, 30*time.Second), cmp.Or(filled.MaxBodyBytes, 4<<20)
	log := loglimit.New(filled.Logger)
	directory, err := balancer.OpenDirectory(ctx, etcd, group,
		&balancer.DirectoryOptions{Prefix: filled.Prefix, Logger: log})
	if err != nil {
		return nil, err
	}
	keys, _ := session.KeysFor(etcd, filled.Prefix) // OpenDirectory has validated the arguments.
	r := &Router{
		directory: directory, transport: newTransport(filled.TLS), options: filled,
		scope: url.QueryEscape(keys.Prefix) + " " + url.QueryEscape(group.String()) + " ",
		log:   log.With(zap.Stringer("group", group)), served: make(map[string]*served),
	}
	r.open, r.abort = context.WithCancel(context.Background())
	return r, nil
}

// call is the state of one call of Route.
type call struct {
	w         http.ResponseWriter
	request   *http.Request
	body      []byte
	partition string
	endWait   func() // called before the response is written, see suspendWriteTimeout
}

// Route serves a request with the handler that the partition's owner passed to [Router.Serve], in this process or in
// another one. It waits for an owner if necessary. The caller must not write a response, and must not have read the
// request's body. Route detects a consumed body only by the request's ContentLength: if a chunked body was partly read,
// it delivers the rest.
//
// A handler of Serve can route a clone of its request, with a different URL, to another partition. The clone's context
// must be derived from the request's. Any other caller that changes the URL must clear RequestURI and include the full
// path. Otherwise the owner gets the URL that the client sent.
//
// If the wait reaches half of the server's WriteTimeout, that timeout restarts after the wait, and replaces any
// deadline that the caller has set. If w does not support [http.ResponseController], Route stops waiting at that point
// instead.
//
// If no handler answers, Route responds itself:
//   - 404: the group has no such partition, see [balancer.ErrUnknownPartition].
//   - 413: the body is larger than [Options].MaxBodyBytes. 400: it could not be read.
//   - 500: the owner has no address, its server routes the URL to another partition, or the caller has read the body.
//   - 502: the connection broke after the owner accepted the request. Only in this case may it have had an effect.
//   - 503: no owner accepted it within [Options].MaxWait, or the router is closed.
func (r *Router) Route(w http.ResponseWriter, request *http.Request, partition string) {
	forwarded := request.Header.Get(forwardedHeader)
	request, body, err := r.receive(w, request)
	c := call{w: w, request: request, body: body, partition: partition, endWait: func() {}}
	switch {
	case err != nil:
	case forwarded != "" && !strings.HasPrefix(forwarded, r.scope):
		refuse(w) // This process has the address of another group's former owner.
	case forwarded != "" && forwarded != r.destination(partition):
		err = fmt.Errorf("%w: it is for %.512q", errOtherPartition, forwarded)
	case r.serveHere(c):
	case forwarded != "":
		refuse(w)
	default:
		err = r.deliver(c)
	}
	if err == nil {
		return
	}
	status, text := responseTo(err)
	if status >= http.StatusInternalServerError && !errors.Is(request.Context().Err(), context.Canceled) {
		r.log.Warn("request not routed", zap.String("partition", partition), zap.Error(err))
	}
	http.Error(w, text, status)
}

// deliver waits until an owner accepts a request, in this process or in another one.
func (r *Router) deliver(c call) error {
	waiting, cancel := context.WithTimeout(c.request.Context(), r.options.MaxWait)
	defer cancel()
	c.endWait = suspendWriteTimeout(c.w, c.request, cancel)
	defer c.endWait()
	return r.directory.Do(waiting, c.partition, func(waiting context.Context, owner balancer.Owner) error {
		if r.serveHere(c) {
			return nil
		}
		return r.forward(waiting, c, owner.Address)
	})
}

// suspendWriteTimeout keeps the server's WriteTimeout from expiring until resume is called. Otherwise a request could
// be executed when its response can no longer be written. It calls giveUp if w does not support that. A short wait
// leaves the deadline alone, because the caller may have set one.
func suspendWriteTimeout(w http.ResponseWriter, request *http.Request, giveUp func()) (resume func()) {
	server, _ := request.Context().Value(http.ServerContextKey).(*http.Server)
	if server == nil || server.WriteTimeout <= 0 {
		return func() {}
	}
	response, suspended := http.NewResponseController(w), make(chan struct{})
	timer := time.AfterFunc(server.WriteTimeout/2, func() { // A deadline that has passed cannot be extended.
		defer close(suspended)
		if response.SetWriteDeadline(time.Time{}) != nil {
			giveUp()
		}
	})
	return sync.OnceFunc(func() {
		if !timer.Stop() {
			<-suspended
			_ = response.SetWriteDeadline(time.Now().Add(server.WriteTimeout)) // It fails only if the first call has.
		}
	})
}

var (
	errOtherPartition = errors.New("the owner's server routes the request's URL to another partition")
	errBodyUnreadable = errors.New("the request's body could not be read")
	errBodyConsumed   = errors.New("the request's body was read before Route was called")
)

// receive reads a request's body, and returns a copy of the request that is the same whether it was forwarded or not.
// No handler may run before receive succeeds, because the sender retries an incomplete request.
func (r *Router) receive(w http.ResponseWriter, request *http.Request) (*http.Request, []byte, error) {
	body, err := io.ReadAll(http.MaxBytesReader(w, cmp.Or(request.Body, io.ReadCloser(http.NoBody)),
		r.options.MaxBodyBytes))
	switch {
	case err != nil:
		return request, nil, fmt.Errorf("%w: %w", errBodyUnreadable, err)
	case int64(len(body)) < request.ContentLength:
		return request, nil, errBodyConsumed
	}
	uri := requestURI(request)
	request = request.Clone(context.WithValue(request.Context(), routedURI{}, request.URL.RequestURI()))
	request.RequestURI = uri
	request.Body, request.ContentLength = io.NopCloser(bytes.NewReader(body)), int64(len(body))
	request.TransferEncoding = nil
	request.Header.Set("Content-Length", strconv.Itoa(len(body)))
	request.Header.Del(forwardedHeader)
	request.Header.Del("Expect")
	return request, body, nil
}

// routedURI is the key of a context value: the path and query of the URL that a handler of Serve was given.
type routedURI struct{}

// requestURI returns the URI that takes a request through the owner's middleware to Route: the URI that the client
// sent, with any changes that a handler of Serve has made to the URL.
func requestURI(request *http.Request) string {
	current := request.URL.RequestURI()
	given, isFromHandler := request.Context().Value(routedURI{}).(string)
	switch {
	case request.RequestURI == "":
		return current
	case !isFromHandler || given == current:
		return request.RequestURI
	}
	sentPath, _, _ := strings.Cut(request.RequestURI, "?")
	givenPath, _, _ := strings.Cut(given, "?")
	if prefix, wasStripped := strings.CutSuffix(sentPath, givenPath); wasStripped {
		return prefix + current
	}
	return current
}

// responseTo returns the response for a failed request. It omits owners and addresses, which are only logged.
func responseTo(err error) (status int, text string) {
	_, isTooLarge := errors.AsType[*http.MaxBytesError](err)
	switch {
	case isTooLarge:
		return http.StatusRequestEntityTooLarge, "the request's body is too large"
	case errors.Is(err, errBodyUnreadable):
		return http.StatusBadRequest, errBodyUnreadable.Error()
	case errors.Is(err, errBodyConsumed):
		return http.StatusInternalServerError, errBodyConsumed.Error()
	case errors.Is(err, errOtherPartition):
		return http.StatusInternalServerError, errOtherPartition.Error()
	case errors.Is(err, balancer.ErrUnknownPartition):
		return http.StatusNotFound, "unknown partition"
	case errors.Is(err, balancer.ErrNoAddress), errors.Is(err, errBadAddress):
		return http.StatusInternalServerError, "the partition's owner has no valid address"
	case errors.Is(err, errNoResponse):
		return http.StatusBadGateway, errNoResponse.Error()
	}
	return http.StatusServiceUnavailable, "no owner of the partition has accepted the request"
}

// Close stops the router's watch, and closes its connections. Requests that are waiting for an owner fail, and
// forwarded requests are aborted, including streaming responses and WebSockets. So shut the HTTP server down first,
// with a timeout. Close does not close the etcd client. It is idempotent.
func (r *Router) Close() {
	r.directory.Close()
	r.abort()
	r.transport.CloseIdleConnections()
}
