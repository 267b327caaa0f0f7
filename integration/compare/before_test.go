package compare_test

import (
	"encoding/json"
	"fmt"
	"os"
	"runtime"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// TestGroup_ConfiguredSize measures a group whose size TENURE_SIZE specifies in JSON, and prints a line of results.
func TestGroup_ConfiguredSize(t *testing.T) {
	text := os.Getenv("TENURE_SIZE")
	if text == "" {
		t.Skip("run make bench-before")
	}
	var size struct {
		Partitions, Members int
		More                int // members that join later
		TTL                 int // in seconds
	}
	if err := json.Unmarshal([]byte(text), &size); err != nil {
		t.Fatal(err)
	}
	a := newApart(t)
	g := newGroup(t, a.store, a.endpoints, groupOf("scale"), size.Partitions, time.Duration(size.TTL)*time.Second)
	defer g.end()
	g.mirror.Close() // It would use as much CPU time as several members.
	heap, before, began := heldHeap(), a.metrics(t), time.Now()
	g.add(size.Members)
	cold := awaitEven(t, a.client, size.Partitions, size.Members).Sub(began)
	after := a.metrics(t)
	awaitRest(t, a.client)
	heap = (heldHeap() - heap) / float64(size.Members)
	fmt.Printf("FIGURES %.2f %.2f %.2f %.1f %.2f", cold.Seconds(), after.ours-before.ours,
		after.since(before, "process_cpu_seconds_total", ""),
		after.since(before, "etcd_network_client_grpc_sent_bytes_total", "")/1e6, heap/(1<<20))
	if size.More > 0 {
		began = time.Now()
		g.add(size.More)
		fmt.Printf(" %.2f", awaitEven(t, a.client, size.Partitions, size.Members+size.More).Sub(began).Seconds())
	}
	fmt.Println()
}

// heldHeap returns the size of this process's heap, without the free buffers in gRPC's pools.
func heldHeap() float64 {
	runtime.GC()
	runtime.GC() // The first one leaves the buffers in gRPC's pools, of up to 1 MiB each.
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return float64(stats.HeapAlloc)
}

// awaitEven waits until the given number of members own all partitions, in shares that differ by at most one, and
// returns when that state was observed. Until all partitions are owned it only counts them, which is cheaper. The time
// for the final listing is excluded.
func awaitEven(t *testing.T, client *clientv3.Client, partitions, members int) time.Time {
	t.Helper()
	const prefix = "/tenure/v1/bench.example/scale/bench/ownership/"
	for due := time.Tick(max(20*time.Millisecond, time.Duration(partitions)*time.Microsecond)); ; <-due {
		owned, err := client.Get(t.Context(), prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
		if err != nil {
			t.Fatal(err)
		}
		if int(owned.Count) < partitions {
			continue
		}
		at := time.Now()
		owned, err = client.Get(t.Context(), prefix, clientv3.WithPrefix(), clientv3.WithRev(owned.Header.Revision))
		if err != nil {
			t.Fatal(err)
		}
		counts := make(map[int64]int) // by lease
		for _, kv := range owned.Kvs {
			counts[kv.Lease]++
		}
		least, most := partitions, 0
		for _, n := range counts {
			least, most = min(least, n), max(most, n)
		}
		if len(owned.Kvs) == partitions && len(counts) == members && most-least <= 1 {
			return at
		}
	}
}

// awaitRest waits until etcd has written nothing for a second.
func awaitRest(t *testing.T, client *clientv3.Client) {
	t.Helper()
	revision := int64(0)
	for range time.Tick(time.Second) {
		response, err := client.Get(t.Context(), "any")
		if err != nil {
			t.Fatal(err)
		}
		if response.Header.Revision == revision {
			return
		}
		revision = response.Header.Revision
	}
}
