package integration_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
)

// stream is the source of a fleet's events.
type stream interface {
	// flags returns the flags for tenure consume.
	flags() []string

	// connectionString returns "" if the stream is not an event hub.
	connectionString() string

	// last returns the last sequence number of each partition, or -1 if it is empty.
	last() map[string]int64

	// body returns the expected body of an event.
	body(partition string, sequenceNumber int64) string
}

// hub is an event hub.
type hub struct{ *hubsim.Server }

func (h hub) flags() []string          { return []string{"--group", h.Hub() + "/$Default"} }
func (h hub) connectionString() string { return h.HubConnectionString() }

func (h hub) last() map[string]int64 {
	last := make(map[string]int64)
	for _, partition := range h.Stats() {
		last[partition.ID] = partition.LastSequenceNumber
	}
	return last
}

func (h hub) body(partition string, sequenceNumber int64) string {
	return fmt.Sprintf(`{"partition":%q,"n":%d}`, partition, sequenceNumber)
}

// files is a folder of files. A writer appends lines to them until it is stopped or the test ends.
type files struct {
	t    *testing.T
	dir  string
	stop func() // the writer

	mu    sync.Mutex
	lines map[string]int64
}

// writeInterval is the time between two rounds of the writer. In each round it appends a few lines to some files.
const writeInterval = 10 * time.Millisecond

// newFiles creates empty files and starts the writer.
func newFiles(t *testing.T, names ...string) *files {
	t.Helper()
	f := &files{t: t, dir: t.TempDir(), lines: make(map[string]int64)}
	for _, name := range names {
		f.add(name, 0)
	}
	seed := uint64(time.Now().UnixNano())
	t.Logf("writer seed %d", seed)
	stop, stopped := make(chan struct{}), make(chan struct{})
	f.stop = sync.OnceFunc(func() {
		close(stop)
		<-stopped
	})
	t.Cleanup(f.stop)
	go func() {
		defer close(stopped)
		f.write(rand.New(rand.NewPCG(seed, 0)), stop)
	}()
	return f
}

func (f *files) write(random *rand.Rand, stop <-chan struct{}) {
	tick := time.NewTicker(writeInterval)
	defer tick.Stop()
	for {
		select {
		case <-stop:
			return
		case <-tick.C:
		}
		for _, name := range f.names() {
			if random.IntN(3) == 0 {
				f.add(name, 1+random.Int64N(5))
			}
		}
	}
}

func (f *files) names() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Sorted(maps.Keys(f.lines))
}

// add appends lines to a file, and creates it if necessary.
func (f *files) add(name string, lines int64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	var text []byte
	for i := range lines {
		text = append(text, f.body(name, f.lines[name]+i)+"\n"...)
	}
	file, err := os.OpenFile(filepath.Join(f.dir, name), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err == nil {
		_, err = file.Write(text)
		_ = file.Close() // Nothing is buffered.
	}
	if err != nil {
		f.t.Errorf("append to %s: %v", name, err)
		return
	}
	f.lines[name] += lines
}

func (f *files) flags() []string {
	return []string{"--source", "files:" + f.dir, "--group", "orders/billing"}
}

func (f *files) connectionString() string { return "" }

func (f *files) last() map[string]int64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	last := make(map[string]int64)
	for name, lines := range f.lines {
		last[name] = lines - 1
	}
	return last
}

func (f *files) body(partition string, sequenceNumber int64) string {
	return fmt.Sprintf("%s-%d", partition, sequenceNumber)
}

// twelveFiles returns the names of twelve files.
func twelveFiles() []string {
	var names []string
	for i := range 12 {
		names = append(names, fmt.Sprintf("orders-%02d.log", i))
	}
	return names
}
