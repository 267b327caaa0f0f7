// Package authfail reports a process as unhealthy after five minutes of authentication or authorization failures. Such
// an auth failure is a server's rejection of a certificate, password, key or permission, which an operator must fix. An
// unreachable server does not count.
//
// Each client reports its outcomes to a [Log], with an actionable error for a failure. Health checks call [Log.Err].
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

// Limit is how long consecutive failures must span before a process is unhealthy. It leaves time for a password
// rotation that reaches the server and the client a few minutes apart.
const Limit = 5 * time.Minute

// Log records auth failures. The zero value is ready for use. Its methods are safe for concurrent use.
type Log struct {
	mu      sync.Mutex
	streaks map[string]streak // by operation
}

// streak is a series of auth failures of one operation, without a success in between.
type streak struct {
	first, latest time.Time
	latestErr     error
}

// Rejected records that a server rejected an operation, such as "reading Event Hubs". Call it for each rejection: Log
// measures the time up to the latest one.
func (l *Log) Rejected(operation string, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.streaks == nil {
		l.streaks = make(map[string]streak)
	}

	now := time.Now()
	s, ok := l.streaks[operation]
	if !ok {
		s.first = now
	}

	s.latest = now
	s.latestErr = err
	l.streaks[operation] = s
}

// Accepted records that a server accepted the operation, which clears its failures.
func (l *Log) Accepted(operation string) {
	l.mu.Lock()
	defer l.mu.Unlock()

	delete(l.streaks, operation)
}

// Err returns an error that lists all operations rejected for at least [Limit], or nil if there are none.
func (l *Log) Err() error {
	l.mu.Lock()
	defer l.mu.Unlock()

	var errs []error
	for _, operation := range slices.Sorted(maps.Keys(l.streaks)) {
		// If a server rejects us once and is then unreachable for an hour, no success clears the failure. Measured up to
		// now, that outage would make the process unhealthy. So only the time up to the latest rejection counts.
		if s := l.streaks[operation]; s.latest.Sub(s.first) >= Limit {
			since := s.first.Format(time.RFC3339)
			errs = append(errs, fmt.Errorf("%s has been refused since %s: %w", operation, since, s.latestErr))
		}
	}

	return errors.Join(errs...)
}

// Reporter is the Auth of an etcd client from package connect, which monitors the connection. A member asks its
// client, because a program that had to pass this to package health could forget to.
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
