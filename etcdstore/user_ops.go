package etcdstore

import (
	"errors"
	"fmt"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcd/txn"
)

// userOps are a caller's operations, which are applied together with a checkpoint.
type userOps struct {
	compares []clientv3.Cmp
	ops      []clientv3.Op
}

// add adds operations, which may be transactions. If a transaction writes nothing when its compares fail, its compares
// are hoisted to guard the whole checkpoint. Otherwise etcd would write the checkpoint without the operations.
func (u *userOps) add(ops []clientv3.Op) error {
	for _, op := range ops {
		compares, then, otherwise := op.Txn()
		if op.IsTxn() && !slices.ContainsFunc(otherwise, writes) {
			u.compares = append(u.compares, compares...)
			if err := u.add(then); err != nil {
				return err
			}

			continue
		}

		for _, branch := range [][]clientv3.Op{then, otherwise} {
			var inner userOps
			if err := inner.add(branch); err != nil {
				return err
			}

			// These compares apply only if etcd takes this branch, so they cannot be hoisted. If one failed, the checkpoint
			// would be written without its operations.
			if len(inner.compares) > 0 {
				return &tenure.ArgumentError{
					Field: "ops", Value: "a nested transaction that writes nothing if its compares fail",
					Want: "one that is not inside a transaction with an Else",
				}
			}
		}

		u.ops = append(u.ops, op)
	}

	return nil
}

// writes reports whether an operation, or any branch of it, puts or deletes a key.
func writes(op clientv3.Op) bool {
	_, then, otherwise := op.Txn()
	return op.IsPut() || op.IsDelete() || slices.ContainsFunc(slices.Concat(then, otherwise), writes)
}

// checks returns one transaction for each of the caller's compares, to find out which of them fail.
func (u *userOps) checks() []clientv3.Op {
	checks := make([]clientv3.Op, len(u.compares))
	for i, compare := range u.compares {
		checks[i] = clientv3.OpTxn([]clientv3.Cmp{compare}, nil, []clientv3.Op{clientv3.OpGet(string(compare.KeyBytes()))})
	}

	return checks
}

// failedCompares returns an error for each of the caller's compares that failed. at is the index of the first response
// to checks.
func (u *userOps) failedCompares(response txn.Outcome, at int) error {
	var failed []error
	for i, compare := range u.compares {
		if check, _ := response.Nested(at + i); !check.Succeeded {
			failed = append(failed, describeCompare(compare, check.Record(0)))
		}
	}

	return errors.Join(failed...)
}

// describeCompare returns an error that describes a failed compare and the value that it found.
func describeCompare(compare clientv3.Cmp, found *mvccpb.KeyValue) error {
	c := compare.GetCompare()
	e := &tenure.CompareError{Key: string(c.Key)}
	set := func(target string, want, is any) {
		e.Target = target
		e.Want = fmt.Sprint(operator(c.Result), want)
		e.Found = fmt.Sprint(is)
	}

	switch c.Target {
	case pb.Compare_VERSION:
		set("version", c.GetVersion(), found.GetVersion())
	case pb.Compare_CREATE:
		set("create revision", c.GetCreateRevision(), found.GetCreateRevision())
	case pb.Compare_MOD:
		set("mod revision", c.GetModRevision(), found.GetModRevision())
	case pb.Compare_LEASE:
		set("lease", c.GetLease(), found.GetLease())
	case pb.Compare_VALUE:
		const most = 64
		set("value", fmt.Sprintf("%.*q", most, c.GetValue()), fmt.Sprintf("%.*q", most, found.GetValue()))
	}

	return e
}

// operator returns a compare operator in words.
func operator(of pb.Compare_CompareResult) string {
	return [...]string{
		pb.Compare_EQUAL: "", pb.Compare_GREATER: "more than ", pb.Compare_LESS: "less than ", pb.Compare_NOT_EQUAL: "not ",
	}[of]
}
