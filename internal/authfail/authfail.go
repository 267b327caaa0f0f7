// Package authfail marks a process unhealthy after five minutes of authentication or authorization failures. Such a
// failure, called a refusal here, is a server's rejection of a certificate, password, key or permission, which an
// operator must fix. An unreachable server does not count.
//
// Each client reports its outcomes to a [Log], with an actionable error for a refusal. Health checks call [Log.Err].
package authfail

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Limit is how long consecutive refusals must span before a process is unhealthy. It leaves time for a password
// rotation that reaches the server and the client a few minutes apart.
const Limit = 5 * time.Minute

// Log records refusals. The zero value is ready for use. Its methods are safe for concurrent use.
type Log struct {
	mu       sync.Mutex
	refusals map[string]refusals
}

// refusals are consecutive refusals of one operation.
type refusals struct {
	first, latest time.Time
	latestErr     error
}

// Refused records that a server refused an operation, such as "reading Event Hubs". Call it for each refusal: Log
// measures the time up to the latest one.
func (l *Log) Refused(what string, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	now := time.Now()
	r, ok := l.refusals[what]
	if !ok {
		r.first = now
	}

	r.latest = now
	r.latestErr = err
	if l.refusals == nil {
		l.refusals = make(map[string]refusals)
	}

	l.refusals[what] = r
}

// Accepted records that a server accepted the operation, which clears its refusals.
func (l *Log) Accepted(what string) {
	l.mu.Lock()
	defer l.mu.Unlock()

	delete(l.refusals, what)
}

// Err returns an error that lists all operations refused for at least [Limit], or nil if there are none.
func (l *Log) Err() error {
	l.mu.Lock()
	defer l.mu.Unlock()

	var errs []error
	for _, what := range slices.Sorted(maps.Keys(l.refusals)) {
		if r := l.refusals[what]; r.latest.Sub(r.first) >= Limit {
			errs = append(errs, fmt.Errorf("%s has been refused since %s: %w", what, r.first.Format(time.RFC3339), r.latestErr))
		}
	}

	return errors.Join(errs...)
}

// Reporter is the Auth of an etcd client from package connect, which monitors the connection.
type Reporter interface {
	AuthFailures() *Log
}

// ClientErr is [Log.Err] for an etcd client's connection. If etcd rejects a certificate, requests merely time out, so
// only the connection's monitor knows the reason. It returns nil for a client that a program has created itself.
func ClientErr(client *clientv3.Client) error {
	if reporter, ok := client.Auth.(Reporter); ok {
		return reporter.AuthFailures().Err()
	}

	return nil
}
