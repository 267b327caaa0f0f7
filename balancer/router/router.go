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
	"strconv"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/internal/loglimit"
	"github.com/tenure-go/tenure/internal/record"
)

// Options configure a [Router].
type Options struct {
	// Prefix must be the [balancer.Options].Prefix of the group's members. Defaults to TENURE_PREFIX for a client
	// from package etcdenv, and otherwise to "/tenure/v1".
	Prefix string

	// MaxWait is how long a request waits for an owner that accepts it. It does not limit the owner's handler. To ride
	// out a crash, it must be at least 2 s longer than the members' lease TTL. Defaults to 30 s.
	MaxWait time.Duration

	// MaxBodyBytes is the maximum size of a request's body, which is kept in memory until an owner accepts it. Defaults
	// to 4 MiB.
	MaxBodyBytes int64

	// TLS configures connections to addresses that begin with "https://". Defaults to the system's root certificates.
	TLS *tls.Config

	// Logger is told why requests fail. Defaults to warnings and errors on standard error.
	Logger *zap.Logger
}

// Router passes requests on to the owners of one group's partitions, and serves those of its own process. It is safe
// for concurrent use.
type Router struct {
	directory *balancer.Directory
	transport *http.Transport
	options   Options
	log       *zap.Logger

	mu     sync.RWMutex
	served map[string]*served // by partition
}

// Open returns a router for a group. It reads the group's ownerships, and waits for etcd if necessary. ctx applies only
// to that: the router works until [Router.Close]. The group need not exist yet. options may be nil.
//
// Errors: those of [balancer.OpenDirectory].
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
	return &Router{
		directory: directory, transport: newTransport(filled.TLS), options: filled,
		log: log.With(zap.Stringer("group", group)), served: make(map[string]*served),
	}, nil
}

// Route answers a request with the handler that the partition's owner has passed to [Router.Serve], in this process or
// in another one. It waits for an owner if necessary. The caller must not have read the request's body, and must write
// no response.
//
// If no handler answers, Route responds itself:
//   - 404: the group has no such partition, see [balancer.ErrUnknownPartition].
//   - 413: the body is larger than [Options].MaxBodyBytes. 400: it could not be read.
//   - 500: the owner has no address, or the caller has read the body.
//   - 502: the connection broke after the owner had accepted the request. Only in this case, it may have had an effect.
//   - 503: no owner accepted it within [Options].MaxWait, or the router is closed.
func (r *Router) Route(w http.ResponseWriter, request *http.Request, partition string) {
	isForwarded := request.Header.Get(forwardedHeader) != ""
	request, body, err := r.receive(w, request)
	switch {
	case err != nil:
	case r.serveHere(w, request, partition):
	case isForwarded:
		refuse(w)
	default:
		waiting, cancel := context.WithTimeout(request.Context(), r.options.MaxWait)
		defer cancel()
		err = r.directory.Do(waiting, partition, func(waiting context.Context, owner balancer.Owner) error {
			if r.serveHere(w, request, partition) {
				return nil
			}
			return r.forward(waiting, w, request, body, owner.Address)
		})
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

var (
	errBodyUnreadable = errors.New("the request's body could not be read")
	errBodyConsumed   = errors.New("the request's body was read before Route was called")
)

// receive reads a request's body, and returns a copy of the request that is the same whether it was forwarded or not.
// No handler may run before that has succeeded, because the sender of an incomplete request repeats it.
func (r *Router) receive(w http.ResponseWriter, request *http.Request) (*http.Request, []byte, error) {
	body, err := io.ReadAll(http.MaxBytesReader(w, cmp.Or(request.Body, io.ReadCloser(http.NoBody)),
		r.options.MaxBodyBytes))
	switch {
	case err != nil:
		return request, nil, fmt.Errorf("%w: %w", errBodyUnreadable, err)
	case len(body) == 0 && request.ContentLength > 0:
		return request, nil, errBodyConsumed
	}
	request = request.Clone(request.Context())
	request.Body, request.ContentLength = io.NopCloser(bytes.NewReader(body)), int64(len(body))
	request.TransferEncoding = nil
	request.Header.Set("Content-Length", strconv.Itoa(len(body)))
	request.Header.Del(forwardedHeader)
	request.Header.Del("Expect")
	return request, body, nil
}

// responseTo returns the response to a request that has failed. It names no owners and addresses, which are for the
// log.
func responseTo(err error) (status int, text string) {
	_, isTooLarge := errors.AsType[*http.MaxBytesError](err)
	switch {
	case isTooLarge:
		return http.StatusRequestEntityTooLarge, "the request's body is too large"
	case errors.Is(err, errBodyUnreadable):
		return http.StatusBadRequest, errBodyUnreadable.Error()
	case errors.Is(err, errBodyConsumed):
		return http.StatusInternalServerError, errBodyConsumed.Error()
	case errors.Is(err, balancer.ErrUnknownPartition):
		return http.StatusNotFound, "unknown partition"
	case errors.Is(err, balancer.ErrNoAddress), errors.Is(err, errBadAddress):
		return http.StatusInternalServerError, "the partition's owner has no valid address"
	case errors.Is(err, errNoResponse):
		return http.StatusBadGateway, errNoResponse.Error()
	}
	return http.StatusServiceUnavailable, "no owner of the partition has accepted the request"
}

// Close stops the router's watch, and closes its idle connections. Requests that wait for an owner fail, so shut the
// HTTP server down first. Close does not close the etcd client. Calling it again does nothing.
func (r *Router) Close() {
	r.directory.Close()
	r.transport.CloseIdleConnections()
}
