package txn

import (
	"bytes"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// Cond is a conditional transaction that can share a request with others. All compares of a request see the state
// before it. Two Conds of one call must not put the same key.
type Cond struct {
	If   []clientv3.Cmp
	Then []clientv3.Op

	// Else returns the operations that etcd applies if a compare fails. Nil means none. CommitAll rarely needs them.
	Else func() []clientv3.Op

	// Likely is a hint that the compares nearly always succeed. CommitAll then omits Else from the first request even
	// if this is its only Cond.
	Likely bool
}

// width returns the number of operations on the longest path through the transaction, which etcd limits.
func (c *Cond) width() int { return widthOf(c.If, c.Then, c.otherwise()) }

// otherwise returns the operations of the Else branch.
func (c *Cond) otherwise() []clientv3.Op {
	if c.Else == nil {
		return nil
	}

	return c.Else()
}

// widthOf counts as etcd does: the longest of the three lists, plus the width of the widest nested transaction.
func widthOf(compares []clientv3.Cmp, then, otherwise []clientv3.Op) int {
	inner := 0
	for _, branch := range [][]clientv3.Op{then, otherwise} {
		for i := range branch {
			if branch[i].IsTxn() {
				inner = max(inner, widthOf(branch[i].Txn()))
			}
		}
	}

	return max(len(compares), len(then), len(otherwise)) + inner
}

// countOps returns the number of operations that etcd may apply, including those of nested transactions.
func countOps(ops []clientv3.Op) int {
	n := len(ops)
	for i := range ops {
		if ops[i].IsTxn() {
			_, then, _ := ops[i].Txn()
			n += countOps(then)
		}
	}

	return n
}

// opOverhead is the approximate number of bytes for tags, lengths and revisions of an operation.
const opOverhead = 16

// size returns the approximate encoded size in bytes.
func (c *Cond) size() int {
	size := opOverhead + sizeOf(c.Then) + sizeOf(c.otherwise())
	for i := range c.If {
		size += len(c.If[i].KeyBytes()) + opOverhead
	}

	return size
}

func sizeOf(ops []clientv3.Op) (size int) {
	for i := range ops {
		size += len(ops[i].KeyBytes()) + len(ops[i].ValueBytes()) + opOverhead
		if ops[i].IsTxn() {
			_, then, otherwise := ops[i].Txn()
			size += sizeOf(then) + sizeOf(otherwise)
		}
	}

	return size
}

// CloneOps returns a deep copy of ops.
func CloneOps(ops []clientv3.Op) []clientv3.Op {
	clones := slices.Clone(ops)
	for i, op := range ops {
		if op.IsTxn() {
			compares, then, otherwise := op.Txn()

			// OpTxn copies the compares itself.
			op = clientv3.OpTxn(compares, CloneOps(then), CloneOps(otherwise))
		} else {
			op.WithKeyBytes(bytes.Clone(op.KeyBytes()))
			op.WithRangeBytes(bytes.Clone(op.RangeBytes()))
			op.WithValueBytes(bytes.Clone(op.ValueBytes()))
		}

		clones[i] = op
	}

	return clones
}

// Unchanged compares the ModRevision of the record at key. Revision 0 means that there is no record.
func Unchanged(key string, revision int64) clientv3.Cmp {
	compare := clientv3.ModRevision(key)

	// clientv3.Compare does the same, but first copies the compare by reflection.
	target := compare.GetCompare()
	target.Result = pb.Compare_EQUAL
	target.TargetUnion = &pb.Compare_ModRevision{ModRevision: revision}

	return compare
}

// DeleteIf deletes the record at key if it still has this ModRevision.
func DeleteIf(key string, revision int64) Cond {
	return Cond{If: []clientv3.Cmp{Unchanged(key, revision)}, Then: []clientv3.Op{clientv3.OpDelete(key)}}
}

// Outcome is etcd's response to a conditional transaction: whether the compares succeeded, and the responses to the
// operations.
type Outcome struct {
	Succeeded bool
	Responses []*pb.ResponseOp
}

func outcomeOf(response *pb.TxnResponse) Outcome {
	return Outcome{Succeeded: response.GetSucceeded(), Responses: response.GetResponses()}
}

// Nested returns the outcome of the ith operation if that is a transaction, and whether it is one.
func (o Outcome) Nested(i int) (Outcome, bool) {
	response := o.Responses[i].GetResponseTxn()
	return outcomeOf(response), response != nil
}

// Record returns the record that the ith operation read, or nil if there was none.
func (o Outcome) Record(i int) *mvccpb.KeyValue {
	if kvs := o.Responses[i].GetResponseRange().GetKvs(); len(kvs) > 0 {
		return kvs[0]
	}

	return nil
}

// Result is the result of a [Cond]: its outcome, or an error.
type Result struct {
	Outcome

	Revision int64 // etcd's revision after the request
	Repeated bool  // an earlier copy got no response, and may have been applied or may still be
	Err      error
}

// NotPutSince requires that the record at key, if there is one, was last put at or before a revision. Unlike
// [Unchanged], it still succeeds after a deletion.
func NotPutSince(key string, revision int64) clientv3.Cmp {
	return clientv3.Compare(clientv3.ModRevision(key), "<", revision+1)
}

// NonePutSince is NotPutSince for all keys with a prefix.
func NonePutSince(prefix string, revision int64) clientv3.Cmp {
	return NotPutSince(prefix, revision).WithPrefix()
}
