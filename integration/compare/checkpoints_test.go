package compare_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/internal/testkit/harness"
)

// Names of measures.
const (
	duration      = "time"
	rate          = "rate"
	medianLatency = "median latency"
	p99           = "p99 latency"
	entries       = "Raft entries"
	logged        = "etcd WAL volume"
)

// write is a caller's nth write.
type write func(ctx context.Context, caller int, n int64) error

// checkpoints compares ways to write checkpoints. Each caller waits for a response before it writes again.
func (w *environment) checkpoints(t *testing.T, callers, partitions int) comparison {
	t.Helper()
	group := groupOf(fmt.Sprintf("checkpoints-%d-%d", callers, partitions))
	won, err := w.store.Claim(t.Context(), group, "consumer-0", harness.Partitions(partitions), nil)
	require.NoError(t, err)
	require.Len(t, won, partitions)
	t.Cleanup(func() { _ = w.store.Release(context.WithoutCancel(t.Context()), won...) })
	offset := "123456789"
	ours := func(ctx context.Context, caller int, n int64) error {
		return won[caller%partitions].Checkpoint(ctx, tenure.At(n).WithOffset(offset))
	}
	keys := make([]string, partitions)
	for i := range keys {
		keys[i] = "/peer/checkpoints/" + strconv.Itoa(i)
	}
	put := func(ctx context.Context, caller int, _ int64) error {
		_, err := w.client.Put(ctx, keys[caller%partitions], record)
		return err
	}
	const (
		puts   = "plain puts"
		packed = "unconditional puts, 100 per transaction"
		fenced = "fenced puts, 100 per transaction"
		blob   = "the Go BlobStore on Azurite"
	)
	contenders := []candidate{
		{"Tenure", func(t *testing.T) measures { return w.measureWrites(t, callers, ours) }},
		{puts, func(t *testing.T) measures { return w.measureWrites(t, callers, put) }},
	}
	rows := []row{
		{measure: rate, unit: "per second", scale: 1, peer: puts, target: rateTarget(callers, partitions)},
		{measure: medianLatency, unit: "ms", scale: 1e3, lessIsBetter: true, peer: puts},
		{measure: p99, unit: "ms", scale: 1e3, lessIsBetter: true, peer: puts},
	}
	if callers > 1 && callers == partitions {
		rows[2].target = 1
		fences := make([]clientv3.Cmp, partitions)
		for i, o := range won {
			fences[i] = o.Fence()
		}
		contenders = append(contenders,
			candidate{packed, func(t *testing.T) measures { return w.pack(t, keys, nil) }},
			candidate{fenced, func(t *testing.T) measures { return w.pack(t, keys, fences) }})
		rows = append(rows,
			row{measure: rate, unit: "per second", scale: 1, peer: packed, target: 0.6},
			row{measure: rate, unit: "per second", scale: 1, peer: fenced},
			row{
				measure: entries, unit: "per 1,000 writes", scale: 1, lessIsBetter: true, peer: puts,
				target: entriesTarget(callers),
			},
			row{measure: logged, unit: "KB per 1,000 writes", scale: 1e-3, lessIsBetter: true, peer: puts})
	}
	if callers == 1 {
		const sameTxn = "the same transaction without the store"
		rows[1].target = 1 / 1.15
		rows = append(rows, row{measure: medianLatency, unit: "ms", scale: 1e3, lessIsBetter: true, peer: sameTxn},
			row{measure: medianLatency, unit: "ms", scale: 1e3, lessIsBetter: true, subject: sameTxn, peer: puts})
		contenders = append(contenders, candidate{sameTxn, func(t *testing.T) measures {
			return w.measureWrites(t, callers, w.writeWithoutStore(won[0]))
		}})
	}
	if w.blobs != nil && callers == 64 && callers == partitions {
		contenders = append(contenders, candidate{blob, func(t *testing.T) measures {
			return w.measureWrites(t, callers, w.putBlob)
		}})
		rows = append(rows, row{measure: rate, unit: "per second", scale: 1, peer: blob})
	}
	name := fmt.Sprintf("Checkpoints, %d callers, one partition each", callers)
	about := "Each Tenure write is conditional on the ownership and on the previous checkpoint, whereas a plain put is " +
		"unconditional. Each caller waits for a response before it writes again."
	switch {
	case callers == 1:
		name = "Checkpoints, one caller"
		about += " \"The same transaction\" sends the same two compares and the put directly, with only a timeout added."
	case partitions == 1:
		name = fmt.Sprintf("Checkpoints, %d callers on one partition", callers)
	}
	return comparison{
		name: name, about: about, candidates: contenders, rows: rows,
	}
}

// writeWithoutStore returns a write with the same compares and put as a checkpoint, and a timeout. Comparing it with a
// checkpoint isolates the store's overhead.
func (w *environment) writeWithoutStore(owned *etcdstore.Claim) write {
	const key = "/peer/chained"
	var last *clientv3.TxnResponse
	return func(ctx context.Context, _ int, _ int64) (err error) {
		chain := clientv3.Compare(clientv3.ModRevision(key), ">", -1)
		if last != nil {
			chain = clientv3.Compare(clientv3.ModRevision(key), "=", last.Header.Revision)
		}
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		last, err = w.client.Txn(ctx).If(owned.Fence(), chain).Then(clientv3.OpPut(key, record)).Commit()
		if err == nil && !last.Succeeded {
			return errors.New("the compares failed")
		}
		return err
	}
}

// rateTarget returns the target ratio of Tenure's rate to that of plain puts, or 0 if there is none.
func rateTarget(callers, partitions int) float64 {
	switch {
	case partitions == 1 && callers > 1:
		return 2.5
	case callers == 64:
		return 1.3
	case callers >= 256:
		return 2
	}
	return 0
}

func entriesTarget(callers int) float64 {
	if callers == 256 {
		return 10
	}
	return 0
}

// measureWrites runs concurrent callers that write in a loop for w.turn.
func (w *environment) measureWrites(t *testing.T, callers int, write write) measures {
	t.Helper()
	took := make([][]float64, callers)
	failures := make([]error, callers)
	proposals, bytes := w.raft(t)
	began := time.Now()
	var running sync.WaitGroup
	for caller := range callers {
		running.Go(func() {
			for n := int64(0); time.Since(began) < w.turn && failures[caller] == nil; n++ {
				sent := time.Now()
				failures[caller] = write(t.Context(), caller, n)
				took[caller] = append(took[caller], time.Since(sent).Seconds())
			}
		})
	}
	running.Wait()
	elapsed := time.Since(began).Seconds()
	for _, err := range failures {
		require.NoError(t, err)
	}
	proposalsNow, bytesNow := w.raft(t)
	all := slices.Concat(took...)
	slices.Sort(all)
	thousands := float64(len(all)) / 1000
	w.latencies = all
	return measures{
		rate: float64(len(all)) / elapsed, medianLatency: all[len(all)/2], p99: all[len(all)*99/100],
		entries: (proposalsNow - proposals) / thousands, logged: (bytesNow - bytes) / thousands,
	}
}

// raft returns the number of proposals that etcd has applied and the bytes written to its WAL. With several etcd nodes,
// these are sums.
func (w *environment) raft(t *testing.T) (proposals, bytes float64) {
	t.Helper()
	families, err := prometheus.DefaultGatherer.Gather()
	require.NoError(t, err)
	for _, family := range families {
		switch family.GetName() {
		case "etcd_server_proposals_applied_total":
			proposals = family.GetMetric()[0].GetGauge().GetValue()
		case "etcd_disk_wal_write_bytes_total":
			bytes = family.GetMetric()[0].GetGauge().GetValue()
		}
	}
	return proposals, bytes
}

// pack measures a packer with one caller per key.
func (w *environment) pack(t *testing.T, keys []string, fences []clientv3.Cmp) measures {
	t.Helper()
	p := &packer{client: w.client, keys: keys, fences: fences, waiting: make(chan *packedPut, len(keys))}
	stop := p.run(t.Context())
	defer stop()
	return w.measureWrites(t, len(keys), p.put)
}

// packer batches pending puts into transactions of up to 100, with three in flight. It shows the rate that is possible
// without handling expected revisions, write ordering, failed fences or lost responses.
type packer struct {
	client  *clientv3.Client
	keys    []string
	fences  []clientv3.Cmp // by key; may be nil
	waiting chan *packedPut
}

type packedPut struct {
	caller int
	done   chan error
}

func (p *packer) run(ctx context.Context) (stop func()) {
	var running sync.WaitGroup
	for range 3 {
		running.Go(func() {
			for first := range p.waiting {
				batch := []*packedPut{first}
				for more := true; more && len(batch) < 100; {
					select {
					case next, open := <-p.waiting:
						if more = open; open {
							batch = append(batch, next)
						}
					default:
						more = false
					}
				}
				err := p.commit(ctx, batch)
				for _, b := range batch {
					b.done <- err
				}
			}
		})
	}
	return func() {
		close(p.waiting)
		running.Wait()
	}
}

func (p *packer) commit(ctx context.Context, batch []*packedPut) error {
	var compares []clientv3.Cmp
	puts := make([]clientv3.Op, len(batch))
	for i, b := range batch {
		puts[i] = clientv3.OpPut(p.keys[b.caller], record)
		if p.fences != nil {
			compares = append(compares, p.fences[b.caller])
		}
	}
	resp, err := p.client.Txn(ctx).If(compares...).Then(puts...).Commit()
	if err == nil && !resp.Succeeded {
		return errors.New("a fence failed")
	}
	return err
}

func (p *packer) put(_ context.Context, caller int, _ int64) error {
	one := &packedPut{caller, make(chan error, 1)}
	p.waiting <- one
	return <-one.done
}

func (w *environment) putBlob(ctx context.Context, caller int, n int64) error {
	offset := "123456789"
	return w.blobs.SetCheckpoint(ctx, azeventhubs.Checkpoint{
		FullyQualifiedNamespace: "bench.example", EventHubName: "checkpoints", ConsumerGroup: "bench",
		PartitionID: strconv.Itoa(caller), SequenceNumber: &n, Offset: &offset,
	}, nil)
}
