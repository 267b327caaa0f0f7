package lease

import (
	"sync"
	"time"
)

// backlog estimates how far etcd is behind with its writes. A slow link delays both requests of a renewal, but only the
// read waits until those writes are applied. It is safe for concurrent use.
type backlog struct {
	mu        sync.Mutex
	keepAlive time.Duration // how long the latest one took
	latest    time.Duration
}

// observe records how long the two requests of a renewal took.
func (b *backlog) observe(keepAlive, read time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()

	// A keepalive that has waited for an election says nothing about the link, so the previous one counts too.
	b.latest = read - min(keepAlive, b.keepAlive)
	b.keepAlive = keepAlive
}

func (b *backlog) estimate() time.Duration {
	b.mu.Lock()
	defer b.mu.Unlock()

	return b.latest
}
