//go:build integration

package integration_test

import (
	"context"
	"fmt"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// liveRooms is how many rooms a [roomService] has at a time.
const liveRooms = 500

var chatRooms = tenure.Group{Namespace: "local", Stream: "rooms", Name: "chat"}

// roomService is a member whose partitions come and go.
type roomService struct {
	t    *testing.T
	etcd *clientv3.Client

	rooms   atomic.Pointer[[]string]
	opened  int
	started atomic.Int64 // calls of the handler
}

func (s *roomService) list(context.Context) ([]string, error) { return *s.rooms.Load(), nil }

func (s *roomService) host(ctx context.Context, _ *balancer.Partition) error {
	s.started.Add(1)
	<-ctx.Done()

	return nil
}

// replaceRooms closes all rooms, and opens new ones, whose IDs are as long as a UUID.
func (s *roomService) replaceRooms() {
	rooms := make([]string, liveRooms)
	for i := range rooms {
		rooms[i] = fmt.Sprintf("%036d", s.opened+i)
	}

	s.opened += liveRooms
	s.rooms.Store(&rooms)
}

func (s *roomService) awaitRooms() {
	require.Eventually(s.t, func() bool { return s.started.Load() >= int64(s.opened) }, awaitTimeout, time.Millisecond)
}

// usage returns the size of all records in etcd, and of this process's heap.
func (s *roomService) usage() (records int, heap uint64) {
	all, err := s.etcd.Get(s.t.Context(), "/", clientv3.WithPrefix())
	require.NoError(s.t, err)

	for _, kv := range all.Kvs {
		records += len(kv.Key) + len(kv.Value)
	}

	// The second collection frees what sync.Pool has kept.
	var stats runtime.MemStats
	runtime.GC()
	runtime.GC()
	runtime.ReadMemStats(&stats)

	return records, stats.HeapAlloc
}

// Each trial replaces all rooms, so TRIALS=400 has 200,000. The test measures the heap, so it does not run in parallel.
func TestChurn_LeavesNothingBehind(t *testing.T) {
	s := &roomService{t: t, etcd: etcdtest.StartProcesses(t, 1).Client(t)}
	s.replaceRooms()

	member, err := balancer.New(s.etcd, chatRooms, s.list, s.host,
		&balancer.Options{SourceInterval: 100 * time.Millisecond, LeaseTTL: harness.LastingTTL, Logger: zap.NewNop()})
	require.NoError(t, err)

	ctx, stop := context.WithCancel(t.Context())
	result := make(chan error, 1)
	go func() { result <- member.Run(ctx) }()

	defer func() {
		stop()
		require.NoError(t, <-result)
	}()

	s.awaitRooms()
	firstRecords, firstHeap := s.usage()

	for range testkit.SoakTrials(t, 20) {
		s.replaceRooms()
		s.awaitRooms()
	}

	// The last rooms that have closed leave the list within seconds.
	var records int
	var heap uint64
	for deadline := time.Now().Add(awaitTimeout); time.Now().Before(deadline); <-time.After(time.Second) {
		if records, heap = s.usage(); records < firstRecords*5/4 && heap < 2*firstHeap {
			break
		}
	}

	t.Logf("after %d rooms: records %d, at first %d; heap %d, at first %d",
		s.opened, records, firstRecords, heap, firstHeap)
	require.Less(t, records, firstRecords*5/4)
	require.Less(t, heap, 2*firstHeap)
}
