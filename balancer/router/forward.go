package router

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
)

// Sending the body commits a forwarded request. The body is always chunked, so that even an empty one has a terminator.
// The receiver asks for the body from within its handler, and does nothing until it has all of it. So until the sender
// starts to send the body, it knows that the request has had no effect. Otherwise, a connection closed by a stopping
// server would look like a crash in the middle of the request.
const (
	forwardedHeader = "Tenure-Forwarded" // marks forwarded requests, with their prefix, group and partition
	refusedHeader   = "Tenure-Refused"   // marks responses to requests that no handler has seen

	// acceptTimeout is how long a receiver has to ask for the body. The kernel of a paused process still accepts
	// connections, and a dead machine does not refuse them.
	acceptTimeout = 2 * time.Second
)

var (
	errNoResponse  = errors.New("the partition's owner has not responded, and may have executed the request")
	errBadAddress  = errors.New(`the owner's address is not "host:port", "http://host:port" or "https://host:port"`)
	errRefused     = fmt.Errorf("%w: it does not serve the partition", balancer.ErrNotOwner)
	errNotAccepted = errors.New("the request was not accepted in time")
)

func newTransport(config *tls.Config) *http.Transport {
	protocols := new(http.Protocols)
	protocols.SetHTTP1(true)
	return &http.Transport{
		DialContext: (&net.Dialer{Timeout: acceptTimeout}).DialContext, TLSClientConfig: config, Protocols: protocols,
		TLSHandshakeTimeout: acceptTimeout, MaxIdleConnsPerHost: 64, IdleConnTimeout: 90 * time.Second,
		DisableCompression:    true,
		ExpectContinueTimeout: time.Hour, // After this, the transport would send the body anyway.
	}
}

// parseAddress returns the scheme and the host of an owner's address.
func parseAddress(address string) (*url.URL, error) {
	if address == "" {
		return nil, balancer.ErrNoAddress
	}
	text := strings.TrimSuffix(address, "/")
	if !strings.Contains(text, "://") {
		text = "http://" + text
	}
	u, err := url.Parse(text)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Port() == "" || text != u.Scheme+"://"+u.Host {
		return nil, fmt.Errorf("%w: %q", errBadAddress, address)
	}
	return u, nil
}

// destination returns the value of forwardedHeader.
func (r *Router) destination(partition string) string { return r.scope + url.QueryEscape(partition) }

func refuse(w http.ResponseWriter) {
	w.Header().Set(refusedHeader, "true")
	http.Error(w, "this server does not serve the partition", http.StatusMisdirectedRequest)
}

// forward sends a request to an owner, and copies the response. If it returns an error, it has written nothing. waiting
// bounds only the time until the owner accepts the request.
func (r *Router) forward(waiting context.Context, c call, address string) error {
	owner, err := parseAddress(address)
	if err != nil {
		return err
	}
	// The proxy's own context would pass the owner's "100 Continue" on to the client.
	sending, abort := context.WithCancelCause(c.request.Context())
	defer abort(nil)
	defer context.AfterFunc(r.open, func() { abort(tenure.ErrClosed) })()
	errorLog, _ := zap.NewStdLogAt(r.log, zap.DebugLevel) // The level is valid.
	proxy := httputil.ReverseProxy{
		Rewrite: func(p *httputil.ProxyRequest) { rewrite(p, owner, r.destination(c.partition)) },
		Transport: roundTripper(func(out *http.Request) (*http.Response, error) {
			return r.send(waiting, out.WithContext(sending), c.body, abort)
		}),
		ModifyResponse: func(response *http.Response) error {
			c.endWait()
			for name := range response.Header {
				c.w.Header().Del(name) // The middleware of both servers may have set it.
			}
			return nil
		},
		ErrorHandler: func(_ http.ResponseWriter, _ *http.Request, failure error) { err = failure },
		ErrorLog:     errorLog,
	}
	proxy.ServeHTTP(c.w, c.request.WithContext(sending))
	if err != nil && !errors.Is(err, balancer.ErrNotOwner) {
		return fmt.Errorf("%w: %s: %w", errNoResponse, address, err)
	}
	return err
}

// rewrite addresses a request to the owner, with the URL and the forwarding headers that the client sent.
func rewrite(p *httputil.ProxyRequest, owner *url.URL, destination string) {
	target, err := url.ParseRequestURI(p.In.RequestURI) // Middleware such as http.StripPrefix changes the URL.
	if err != nil {
		target = new(*p.In.URL) // The caller built the request, with a relative path.
	}
	target.Scheme, target.Host = owner.Scheme, owner.Host
	p.Out.URL = target
	for _, name := range []string{"Forwarded", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto"} {
		if values, ok := p.In.Header[name]; ok {
			p.Out.Header[name] = values
		}
	}
	p.Out.Header.Set(forwardedHeader, destination)
}

// send sends a request and returns the owner's response. Its error matches [balancer.ErrNotOwner] if the request had no
// effect. abort cancels the request's context.
func (r *Router) send(
	waiting context.Context, out *http.Request, content []byte, abort context.CancelCauseFunc,
) (*http.Response, error) {
	body := &heldBody{content: bytes.NewReader(content)}
	out.Body, out.GetBody, out.ContentLength, out.TransferEncoding = io.NopCloser(body), nil, -1, []string{"chunked"}
	out.Header.Set("Expect", "100-continue")

	accepting, cancel := context.WithTimeout(waiting, acceptTimeout)
	defer cancel()
	stop := context.AfterFunc(accepting, func() {
		if body.withhold() {
			abort(errNotAccepted)
		}
	})
	response, err := r.transport.RoundTrip(out)
	isLate := !stop()
	switch {
	case err != nil && body.withhold():
		return nil, fmt.Errorf("%w: %w", balancer.ErrNotOwner, err)
	case err != nil:
		return nil, err //nolint:wrapcheck // forward adds the address.
	case isLate && body.withhold(): // Middleware has responded, but the response is being canceled.
		_ = response.Body.Close()
		return nil, fmt.Errorf("%w: %w", balancer.ErrNotOwner, errNotAccepted)
	case response.StatusCode == http.StatusMisdirectedRequest && response.Header.Get(refusedHeader) != "":
		_, _ = io.CopyN(io.Discard, response.Body, 1<<10) // so that the connection is reused
		_ = response.Body.Close()
		return nil, errRefused
	}
	return response, nil
}

// heldBody is the body of a request that is either sent or withheld, whichever is decided first.
type heldBody struct {
	content    io.Reader
	decide     sync.Once
	isWithheld bool
}

// Read implements [io.Reader].
func (b *heldBody) Read(into []byte) (int, error) {
	b.decide.Do(func() {})
	if b.isWithheld {
		return 0, errNotAccepted
	}
	return b.content.Read(into) //nolint:wrapcheck // Callers compare io.EOF.
}

// withhold prevents the body from being sent, unless sending has started. It reports whether the body is withheld.
func (b *heldBody) withhold() bool {
	b.decide.Do(func() { b.isWithheld = true })
	return b.isWithheld
}

type roundTripper func(*http.Request) (*http.Response, error)

// RoundTrip implements [http.RoundTripper].
func (f roundTripper) RoundTrip(request *http.Request) (*http.Response, error) { return f(request) }
