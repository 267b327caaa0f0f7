package defaults

import "time"

// The stop timeout is TTL/stopTimeoutPart, but at least the time that a process needs to react.
const (
	stopTimeoutPart    = 10
	minimumStopTimeout = 200 * time.Millisecond
)

// StopTimeout returns how long a handler has to return when it must stop without draining. A member cancels its
// handlers this long before it stops trusting its lease, and "tenure run" kills its workers within that time.
func StopTimeout(ttl time.Duration) time.Duration {
	return max(ttl/stopTimeoutPart, minimumStopTimeout)
}
