package etcdsim

import (
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver/txn"
	"google.golang.org/protobuf/proto"
)

// The CPU time of each piece of work. For a fleet's start and recovery, etcd 3.7.5 on a small machine has used 1.3 to 2
// times as much.
const (
	perRequest = 150 * time.Microsecond
	perWrite   = 100 * time.Microsecond // in addition, for a Raft entry
	perMessage = 50 * time.Microsecond  // on a stream
	perDecoded = 2 * time.Microsecond   // a compare or an operation, in either branch
	perLookup  = 3 * time.Microsecond   // a compare or a read that is evaluated
	perKey     = 4 * time.Microsecond   // a key or an event that is returned
	perCounted = 400 * time.Nanosecond  // a key beyond a read's limit, which etcd only counts in its index
	perChange  = 20 * time.Microsecond  // a put or a deletion
	perByte    = 2 * time.Nanosecond    // of a response
)

// isWrite reports whether a request needs a Raft entry.
func isWrite(request any) bool {
	switch r := request.(type) {
	case *pb.TxnRequest:
		return !txn.IsTxnReadonly(r)
	case *pb.PutRequest, *pb.DeleteRangeRequest, *pb.LeaseGrantRequest, *pb.LeaseRevokeRequest:
		return true
	}

	return false
}

// costOfDecoding returns the CPU time that depends only on the size of a request.
func costOfDecoding(request any) time.Duration {
	r, _ := request.(*pb.TxnRequest)
	cost := time.Duration(len(r.GetCompare())) * perDecoded

	for _, branch := range [][]*pb.RequestOp{r.GetSuccess(), r.GetFailure()} {
		for _, op := range branch {
			cost += perDecoded + costOfDecoding(op.GetRequestTxn())
		}
	}

	return cost
}

// costOfExecuting returns the CPU time of a request after its wait. response is nil if it has failed.
func costOfExecuting(request any, response proto.Message) time.Duration {
	cost := time.Duration(proto.Size(response)) * perByte

	// A write is decoded again, from the Raft log.
	if isWrite(request) {
		cost += perWrite + costOfDecoding(request)
	}

	switch done := response.(type) {
	case *pb.RangeResponse:
		cost += costOfRange(done)
	case *pb.TxnResponse:
		sent, _ := request.(*pb.TxnRequest)
		cost += costOfTxn(sent, done)
	}

	return cost
}

func costOfRange(found *pb.RangeResponse) time.Duration {
	returned := int64(len(found.GetKvs()))
	return perLookup + time.Duration(returned)*perKey + time.Duration(found.GetCount()-returned)*perCounted
}

// costOfTxn returns the CPU time of a transaction's compares, and of the branch that was taken.
func costOfTxn(request *pb.TxnRequest, response *pb.TxnResponse) time.Duration {
	taken := request.GetFailure()
	if response.GetSucceeded() {
		taken = request.GetSuccess()
	}

	cost := time.Duration(len(request.GetCompare())) * perLookup
	for i, done := range response.GetResponses() {
		switch {
		case done.GetResponseTxn() != nil:
			cost += costOfTxn(taken[i].GetRequestTxn(), done.GetResponseTxn())
		case done.GetResponseRange() != nil:
			cost += costOfRange(done.GetResponseRange())
		default:
			cost += perChange
		}
	}

	return cost
}
