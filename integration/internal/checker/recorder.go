package checker

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// Recorder records etcd's history, so that it remains available after a compaction.
type Recorder struct {
	stop    context.CancelFunc
	stopped chan struct{}

	mu       sync.Mutex
	changes  []Change
	revision int64 // of the latest change
	gaps     []string
	changed  chan struct{}
}

// firstKey is the first possible key.
const firstKey = "\x00"

// Record records the changes under a prefix, starting at the first revision. With an empty prefix it records all
// changes, and a missing revision counts as a gap. now timestamps the changes, and see is called with each new batch.
func Record(client *clientv3.Client, prefix string, now func() time.Duration, see func([]Change)) *Recorder {
	return RecordFrom(client, prefix, 1, now, see)
}

// RecordFrom is [Record] for changes after a revision.
func RecordFrom(
	client *clientv3.Client, prefix string, revision int64, now func() time.Duration, see func([]Change),
) *Recorder {
	ctx, stop := context.WithCancel(context.Background())
	r := &Recorder{stop: stop, stopped: make(chan struct{}), changed: make(chan struct{}), revision: revision}
	from, to := prefix, clientv3.WithPrefix()
	if prefix == "" {
		from, to = firstKey, clientv3.WithFromKey()
	}
	go func() {
		defer close(r.stopped)
		for lost := error(nil); ctx.Err() == nil && !errors.Is(lost, rpctypes.ErrCompacted); {
			// The watch is canceled if its etcd node has no leader.
			events := client.Watch(clientv3.WithRequireLeader(ctx), from, to, clientv3.WithRev(max(r.Revision()+1, 1)))
			for response := range events {
				if lost = response.Err(); lost != nil {
					break
				}
				changes := Changes(response.Events)
				for i := range changes {
					changes[i].Received = now()
				}
				r.add(changes, prefix == "")
				see(changes)
			}
			if errors.Is(lost, rpctypes.ErrCompacted) {
				r.mu.Lock()
				r.gaps = append(r.gaps, fmt.Sprintf("after revision %d: %v", r.revision, lost))
				r.mu.Unlock()
			}
		}
	}()
	return r
}

func (r *Recorder) add(changes []Change, gapless bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, c := range changes {
		if gapless && c.Revision > r.revision+1 || c.Revision < r.revision {
			r.gaps = append(r.gaps, fmt.Sprintf("revision %d arrived after %d", c.Revision, r.revision))
		}
		r.revision = c.Revision
	}
	r.changes = append(r.changes, changes...)
	close(r.changed)
	r.changed = make(chan struct{})
}

// Revision returns the revision of the latest recorded change.
func (r *Recorder) Revision() int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.revision
}

// Await waits until a change with this revision or a later one is recorded.
func (r *Recorder) Await(ctx context.Context, revision int64) error {
	for {
		r.mu.Lock()
		latest, changed, gaps := r.revision, r.changed, r.gaps
		r.mu.Unlock()
		switch {
		case len(gaps) > 0:
			return fmt.Errorf("checker: the history has a gap: %s", gaps[0])
		case latest >= revision:
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return fmt.Errorf("checker: wait for revision %d, latest is %d: %w", revision, latest, ctx.Err())
		}
	}
}

// Changes returns the recorded changes of a group, and the gaps.
func (r *Recorder) Changes(group string) (changes []Change, gaps []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, c := range r.changes {
		if c.Group == group {
			changes = append(changes, c)
		}
	}
	return changes, r.gaps
}

// Since returns the recorded changes of all groups after a revision.
func (r *Recorder) Since(revision int64) (after []Change) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, c := range r.changes {
		if c.Revision > revision {
			after = append(after, c)
		}
	}
	return after
}

// Stop stops recording and waits for the recorder's goroutine.
func (r *Recorder) Stop() {
	r.stop()
	<-r.stopped
}
