package txn

import (
	"errors"
	"math/bits"
	"slices"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/internal/etcd/etcdrpc"
)

// etcd's default limits. DefaultMaxBytes leaves headroom for the rest of the request.
const (
	DefaultMaxOps   = 128
	DefaultMaxBytes = 1 << 20
)

// Limits are the server's limits for a transaction. They start at etcd's defaults, and decrease when a server rejects a
// request as too large.
type Limits struct {
	ops   atomic.Int64 // operations on a path through nested transactions
	bytes atomic.Int64
}

// Get returns the maximum number of operations on a path through a transaction, and of bytes in a request.
func (l *Limits) Get() (ops, bytes int) { return int(l.ops.Load()), int(l.bytes.Load()) }

// Reduce lowers the limit that a request with these Conds exceeded. It returns false if err has another cause.
func (l *Limits) Reduce(err error, conds ...Cond) bool {
	ops, bytes := measure(conds)
	limit := &l.ops
	exceeded := ops

	switch {
	case errors.Is(err, rpctypes.ErrTooManyOps):
	case etcdrpc.TooLarge(err):
		limit = &l.bytes
		exceeded = bytes
	default:
		return false
	}

	// etcd does not say what its limit is. Try half of what it has rejected, rounded down to a power of two, as most
	// limits are.
	half := int64(1) << (bits.Len(uint(max(exceeded/2, 1))) - 1)

	// Another request may lower the limit concurrently, and we must not raise it again.
	for {
		known := limit.Load()
		if known <= half || limit.CompareAndSwap(known, half) {
			return true
		}
	}
}

// Nest groups operations into nested transactions if they would not fit into one transaction together with three other
// operations. etcd's limit applies to each path, not to the total.
func (l *Limits) Nest(ops []clientv3.Op) []clientv3.Op {
	limit, _ := l.Get()
	if len(ops)+3 <= limit {
		return slices.Clip(ops)
	}

	var nested []clientv3.Op
	for chunk := range slices.Chunk(ops, max(1, limit/2)) {
		nested = append(nested, clientv3.OpTxn(nil, chunk, nil))
	}

	return nested
}

// fit returns how many of the Conds fit into one request: at least one, unless there are none.
func (l *Limits) fit(conds []Cond) int {
	maxOps, maxBytes := l.Get()
	n := min(len(conds), maxOps)
	for n > 1 {
		ops, bytes := measure(conds[:n])
		if ops <= maxOps && bytes <= maxBytes {
			break
		}

		// Shrink in proportion to the excess, and by at least one.
		n = max(1, min(n-1, n*maxOps/ops, n*maxBytes/bytes))
	}

	return n
}

// merge merges adjacent Conds into transactions without Else, and returns the number of Conds in each. It leaves enough
// headroom for several of these transactions to share a request.
func (l *Limits) merge(conds []Cond) (merged []Cond, counts []int) {
	maxOps, maxBytes := l.Get()
	for len(conds) > 0 {
		var n, ops, bytes int
		for n < len(conds) {
			flat := Cond{If: conds[n].If, Then: conds[n].Then}
			ops += flat.width()
			bytes += flat.size()

			// The first Cond is taken even if it is too large, so that etcd rejects it.
			isFull := ops > maxOps-maxOps/16 || bytes > maxBytes
			if n > 0 && isFull {
				break
			}

			n++
		}

		all := Cond{If: make([]clientv3.Cmp, 0, ops), Then: make([]clientv3.Op, 0, ops)}
		for i := range conds[:n] {
			all.If = append(all.If, conds[i].If...)
			all.Then = append(all.Then, conds[i].Then...)
		}

		merged = append(merged, all)
		counts = append(counts, n)
		conds = conds[n:]
	}

	return merged, counts
}

// measure returns the number of operations on the longest path through a request with these Conds, and the request's
// approximate size.
func measure(conds []Cond) (ops, bytes int) {
	for i := range conds {
		ops = max(ops, conds[i].width())
		bytes += conds[i].size()
	}

	if len(conds) > 1 {
		// Each is an operation of the outer transaction.
		ops += len(conds)
	}

	return ops, bytes
}
