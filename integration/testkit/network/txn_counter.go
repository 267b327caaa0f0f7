package network

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/record"
)

// TxnCounter counts transactions that write, and how often each claim and checkpoint in them was sent and applied.
// Records have unique ids, which identify the claims and checkpoints.
type TxnCounter struct {
	mu      sync.Mutex
	counts  map[string]TxnCount
	changed chan struct{}

	before, after func(*pb.TxnRequest) // see SetHooks

	requests, puts int // transactions, and puts that they applied
	inFlight, peak int // transactions
}

// TxnCount counts the copies of a claim or checkpoint.
type TxnCount struct {
	Copies, Applied int
	Occurrences     int // how often the id occurs in the copies that were sent
}

// NewTxnCounter returns an empty TxnCounter.
func NewTxnCounter() *TxnCounter {
	return &TxnCounter{counts: map[string]TxnCount{}, changed: make(chan struct{})}
}

// OnServer makes c count the transactions that an etcd receives, and their results.
func (c *TxnCounter) OnServer(cfg *embed.Config) {
	cfg.GRPCAdditionalServerOptions = append(cfg.GRPCAdditionalServerOptions, grpc.ChainUnaryInterceptor(
		func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
			request, ok := req.(*pb.TxnRequest)
			if !ok || !Writes(request) {
				return handler(ctx, req)
			}
			done := c.begin()
			// If the client cancels this copy, etcd may still apply it. Without the cancellation, the handler returns the
			// result, and c can count it.
			resp, err := handler(context.WithoutCancel(ctx), req)
			response, _ := resp.(*pb.TxnResponse)
			done(request, response, err)
			return resp, err
		}))
}

// OnClient makes c count the transactions that a client sends, including repeated ones.
func (c *TxnCounter) OnClient(cfg *clientv3.Config) {
	cfg.DialOptions = append(cfg.DialOptions, grpc.WithChainUnaryInterceptor(func(
		ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
		opts ...grpc.CallOption,
	) error {
		request, ok := req.(*pb.TxnRequest)
		if !ok || !Writes(request) {
			return invoke(ctx, method, req, reply, conn, opts...)
		}
		done := c.begin()
		c.countSent(request)
		before, after := c.hooks()
		before(request)
		err := invoke(ctx, method, req, reply, conn, opts...)
		after(request)
		response, _ := reply.(*pb.TxnResponse)
		done(nil, response, err)
		return err
	}))
}

func (c *TxnCounter) begin() func(*pb.TxnRequest, *pb.TxnResponse, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.requests++
	c.inFlight++
	c.peak = max(c.peak, c.inFlight)
	return func(req *pb.TxnRequest, resp *pb.TxnResponse, err error) {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.inFlight--
		if err == nil {
			c.countResponse(req, resp)
		}
		c.notify()
	}
}

// SetHooks sets functions that the client calls before and after each transaction.
func (c *TxnCounter) SetHooks(before, after func(*pb.TxnRequest)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.before, c.after = before, after
}

func (c *TxnCounter) hooks() (before, after func(*pb.TxnRequest)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	before, after = c.before, c.after
	if before == nil {
		before = func(*pb.TxnRequest) {}
	}
	if after == nil {
		after = func(*pb.TxnRequest) {}
	}
	return before, after
}

func (c *TxnCounter) countSent(req *pb.TxnRequest) {
	c.mu.Lock()
	defer c.mu.Unlock()
	encoded, _ := proto.Marshal(req) // It never fails: the client encodes req too.
	for id := range IDsIn(req) {
		counted := c.counts[id]
		counted.Copies++
		counted.Occurrences += bytes.Count(encoded, quoted(id))
		c.counts[id] = counted
	}
	c.notify()
}

// countResponse counts a transaction that etcd processed.
func (c *TxnCounter) countResponse(req *pb.TxnRequest, resp *pb.TxnResponse) {
	if req == nil {
		return
	}
	applied := map[string]bool{}
	c.puts += countPuts(req, resp, applied)
	for id := range IDsIn(req) {
		counted := c.counts[id]
		counted.Copies++
		if applied[id] {
			counted.Applied++
		}
		c.counts[id] = counted
	}
}

func (c *TxnCounter) notify() {
	close(c.changed)
	c.changed = make(chan struct{})
}

// Wait waits until done returns true for the counts.
func (c *TxnCounter) Wait(t *testing.T, what string, done func(map[string]TxnCount) bool) {
	t.Helper()
	ctx := harness.Context(t)
	for {
		c.mu.Lock()
		ready, changed := done(c.counts), c.changed
		c.mu.Unlock()
		if ready {
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
			t.Fatalf("waiting for %s", what)
		}
	}
}

// AwaitRequest waits for a transaction after the latest call of [TxnCounter.Reset].
func (c *TxnCounter) AwaitRequest(t *testing.T) {
	t.Helper()
	c.Wait(t, "a transaction", func(map[string]TxnCount) bool { return c.requests > 0 })
}

// HasRepeated reports whether a claim or checkpoint was sent more than once.
func (c *TxnCounter) HasRepeated() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, counted := range c.counts {
		if counted.Copies > 1 {
			return true
		}
	}
	return false
}

// AwaitCopies waits until c has counted every copy of these claims and checkpoints that the network carried. sent
// counts the copies that the client sent. Some of those may never arrive, because a slow client may start sending a
// copy on a connection that is then lost.
func (c *TxnCounter) AwaitCopies(t *testing.T, sent *TxnCounter, r *Route, ids []string) {
	t.Helper()
	var missing string
	defer func() {
		if t.Failed() {
			t.Log(missing)
		}
	}()
	c.Wait(t, "late copies", func(map[string]TxnCount) bool {
		for _, id := range ids {
			of := sent.Sum([]string{id})
			lost := max(0, of.Occurrences-r.Occurrences(id)) / max(1, of.Occurrences/max(1, of.Copies))
			if c.counts[id].Copies < of.Copies-lost {
				missing = fmt.Sprintf("%s: sent %+v, carried %d times, lost %d, received %+v",
					id, of, r.Occurrences(id), lost, c.counts[id])
				return false
			}
		}
		return true
	})
}

// IDs returns the ids that were counted.
func (c *TxnCounter) IDs() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Collect(maps.Keys(c.counts))
}

// Sum returns the sum of the counts for ids.
func (c *TxnCounter) Sum(ids []string) (sum TxnCount) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, id := range ids {
		sum.Copies += c.counts[id].Copies
		sum.Applied += c.counts[id].Applied
		sum.Occurrences += c.counts[id].Occurrences
	}
	return sum
}

// Reset resets and returns the number of transactions, the number of puts that they applied, and the peak number of
// transactions in flight.
func (c *TxnCounter) Reset() (requests, puts, peak int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	requests, puts, peak = c.requests, c.puts, c.peak
	c.requests, c.puts, c.peak = 0, 0, c.inFlight
	return requests, puts, peak
}

// Writes reports whether a transaction can change anything. Read-only transactions confirm lease renewals.
func Writes(req *pb.TxnRequest) bool {
	return slices.ContainsFunc(slices.Concat(req.GetSuccess(), req.GetFailure()), func(op *pb.RequestOp) bool {
		return op.GetRequestRange() == nil
	})
}

func idIn(put *pb.PutRequest) (string, bool) {
	if _, id, err := record.DecodeOwnership(put.GetValue()); err == nil && id != "" {
		return id, true
	}
	if _, id, err := record.DecodeCheckpoint(put.GetValue()); err == nil && id != "" {
		return id, true
	}
	return "", false
}

// IDsIn returns the ids of the records that a transaction may put.
func IDsIn(req *pb.TxnRequest) map[string]bool {
	ids := map[string]bool{}
	for _, branch := range [][]*pb.RequestOp{req.GetSuccess(), req.GetFailure()} {
		for _, op := range branch {
			if put := op.GetRequestPut(); put != nil {
				if id, ok := idIn(put); ok {
					ids[id] = true
				}
			}
			if inner := op.GetRequestTxn(); inner != nil {
				for id := range IDsIn(inner) {
					ids[id] = true
				}
			}
		}
	}
	return ids
}

// countPuts returns how many puts a transaction applied, and adds the ids of their records to applied.
func countPuts(req *pb.TxnRequest, resp *pb.TxnResponse, applied map[string]bool) (puts int) {
	branch := req.GetFailure()
	if resp.GetSucceeded() {
		branch = req.GetSuccess()
	}
	for i, op := range branch {
		if put := op.GetRequestPut(); put != nil {
			puts++
			if id, ok := idIn(put); ok {
				applied[id] = true
			}
		}
		if inner := op.GetRequestTxn(); inner != nil {
			puts += countPuts(inner, resp.GetResponses()[i].GetResponseTxn(), applied)
		}
	}
	return puts
}
