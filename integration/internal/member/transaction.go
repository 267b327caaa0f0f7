package member

import (
	"context"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

// Transaction is a transaction that a member sent to etcd, reduced to the group's ownerships and checkpoints.
type Transaction struct {
	Revision int64 `json:"revision,omitempty"` // of etcd, from the response
	Wrote    bool  `json:"wrote,omitempty"`    // The transaction changed something, so Revision is its own.
	Parts    []Part
}

// Part is a top-level or nested transaction. etcd applies its changes if all its compares hold.
type Part struct {
	If            []Record `json:"if,omitempty"`    // the compared ModRevisions; 0 means that there is no record
	OtherCompares bool     `json:"more,omitempty"`  // It also has other compares.
	Succeeded     bool     `json:"held,omitempty"`  // according to etcd's response
	Then          []Record `json:"wants,omitempty"` // the changes
}

// Record is an ownership or a checkpoint.
type Record struct {
	Kind      string `json:"kind"` // the word in its key
	Partition string `json:"partition"`
	Revision  int64  `json:"revision,omitempty"`
	Deleted   bool   `json:"deleted,omitempty"`
}

// reportingKV reports each transaction when it completes.
type reportingKV struct {
	pb.KVClient

	actor *actor
}

// reportTransactions makes a's client report its transactions.
func reportTransactions(a *actor) {
	a.Client.KV = clientv3.NewKVFromKVClient(&reportingKV{clientv3.RetryKVClient(a.Client), a}, a.Client)
}

// Txn implements [pb.KVClient].
func (k *reportingKV) Txn(
	ctx context.Context, request *pb.TxnRequest, options ...grpc.CallOption,
) (*pb.TxnResponse, error) {
	began := k.actor.Now()
	response, err := k.KVClient.Txn(ctx, request, options...)
	report := Report{Kind: Transacted, Began: began, Transaction: &Transaction{}}
	if err != nil {
		report.Outcome = OutcomeUnknown
	} else {
		report.Transaction.Revision = response.Header.Revision
		report.Transaction.add("/tenure/v1/"+k.actor.config.Group+"/", request, response)
	}
	k.actor.report(report)
	return response, err
}

// add adds a transaction and its nested transactions. prefix is the group's key prefix.
func (t *Transaction) add(prefix string, request *pb.TxnRequest, response *pb.TxnResponse) {
	part := Part{Succeeded: response.Succeeded}
	for _, c := range request.Compare {
		r, ok := recordOf(prefix, c.Key)
		target, byRevision := c.TargetUnion.(*pb.Compare_ModRevision)
		if !ok || !byRevision || c.Result != pb.Compare_EQUAL || len(c.RangeEnd) > 0 {
			part.OtherCompares = true
			continue
		}
		r.Revision = target.ModRevision
		part.If = append(part.If, r)
	}
	for _, op := range request.Success {
		key, deleted := op.GetRequestPut().GetKey(), op.GetRequestDeleteRange() != nil
		if deleted {
			key = op.GetRequestDeleteRange().GetKey()
		}
		if r, ok := recordOf(prefix, key); ok {
			r.Deleted = deleted
			part.Then = append(part.Then, r)
		}
	}
	if len(part.If)+len(part.Then) > 0 {
		t.Parts = append(t.Parts, part)
	}
	applied := request.Success
	if !response.Succeeded {
		applied = request.Failure
	}
	for i, op := range applied {
		result := response.Responses[i]
		switch {
		case op.GetRequestTxn() != nil:
			t.add(prefix, op.GetRequestTxn(), result.GetResponseTxn())
		case op.GetRequestPut() != nil, result.GetResponseDeleteRange().GetDeleted() > 0:
			t.Wrote = true
		}
	}
}

// recordOf returns the record that belongs to a key.
func recordOf(prefix string, key []byte) (Record, bool) {
	rest, in := strings.CutPrefix(string(key), prefix)
	kind, partition, ok := strings.Cut(rest, "/")
	return Record{Kind: kind, Partition: partition}, in && ok && (kind == "ownership" || kind == "checkpoint")
}
