package lease

import (
	"sync"
	"time"
)

// backlog estimates how far etcd is behind with its writes, from the time for which the read of a renewal has waited
// for them. It is safe for concurrent use.
type backlog struct {
	mu          sync.Mutex
	keepAlive   time.Duration // how long the latest one took
	fastestRead time.Duration // 0 before the first
	latest      time.Duration
}

// observe records how long the two requests of a renewal took.
func (b *backlog) observe(keepAlive, read time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()

	if b.fastestRead == 0 || read < b.fastestRead {
		b.fastestRead = max(read, time.Nanosecond)
	}

	// A slow link to etcd delays the keepalive too. One that has waited for an election says nothing about the link, so
	// the previous one also counts.
	link := min(keepAlive, b.keepAlive)
	b.keepAlive = keepAlive

	// If etcd's nodes are far apart, every read is slow: it takes one round trip between them on the leader, and two on a
	// follower.
	distance := 2 * b.fastestRead

	b.latest = read - max(link, distance)
}

func (b *backlog) estimate() time.Duration {
	b.mu.Lock()
	defer b.mu.Unlock()

	return b.latest
}
