package etcdsim

import (
	"context"
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/etcdserver/txn"
	"go.etcd.io/etcd/server/v3/lease"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// handle processes a request. The caller must hold mu.
//
//nolint:ireturn // The type of the response depends on the request.
func (e *Etcd) handle(request any) (proto.Message, error) {
	var response interface {
		proto.Message
		GetHeader() *pb.ResponseHeader
	}
	var err error
	ctx := context.Background()
	switch r := request.(type) {
	case *pb.RangeRequest:
		response, _, err = txn.Range(ctx, e.log, e.kv, r, true)
	case *pb.PutRequest:
		if e.noSpace {
			return nil, rpctypes.ErrGRPCNoSpace
		}
		response, _, err = txn.Put(ctx, e.log, e.lessor, e.kv, r)
	case *pb.DeleteRangeRequest:
		response, _, err = txn.DeleteRange(ctx, e.log, e.kv, r)
	case *pb.TxnRequest:
		response, err = e.transact(r)
	case *pb.LeaseGrantRequest:
		response, err = e.grant(r)
	case *pb.LeaseRevokeRequest:
		err = e.lessor.Revoke(lease.LeaseID(r.GetID()))
		response = &pb.LeaseRevokeResponse{Header: e.header()}
	case *pb.LeaseTimeToLiveRequest:
		response = e.timeToLive(r)
	case *pb.LeaseLeasesRequest:
		leases := &pb.LeaseLeasesResponse{Header: e.header()}
		for _, l := range e.lessor.Leases() {
			leases.Leases = append(leases.Leases, &pb.LeaseStatus{ID: int64(l.ID)})
		}
		response = leases
	case *pb.MemberListRequest:
		response = &pb.MemberListResponse{Header: e.header(), Members: []*pb.Member{{ID: e.header().GetMemberId()}}}
	case *pb.StatusRequest:
		response = e.status()
	default:
		err = status.Errorf(codes.Unimplemented, "etcdsim: %T is not implemented", request)
	}
	if err != nil {
		return nil, clientError(err)
	}
	e.fillHeader(response.GetHeader())
	return response, nil
}

// clientError converts an error to the one that etcd's clients receive.
func clientError(err error) error {
	switch {
	case errors.Is(err, lease.ErrLeaseNotFound):
		return rpctypes.ErrGRPCLeaseNotFound
	case errors.Is(err, lease.ErrLeaseTTLTooLarge):
		return rpctypes.ErrGRPCLeaseTTLTooLarge
	case errors.Is(err, mvcc.ErrCompacted):
		return rpctypes.ErrGRPCCompacted
	case errors.Is(err, mvcc.ErrFutureRev):
		return rpctypes.ErrGRPCFutureRev
	}
	return status.Convert(err).Err()
}

func (e *Etcd) transact(r *pb.TxnRequest) (*pb.TxnResponse, error) {
	if err := checkOps(r, maxOps); err != nil {
		return nil, err
	}
	puts := make(map[string]bool)
	if err := checkPuts(r, puts); err != nil {
		return nil, err
	}
	if e.noSpace && len(puts) > 0 {
		return nil, rpctypes.ErrGRPCNoSpace
	}
	response, _, err := txn.Txn(context.Background(), e.log, r, false, e.kv, e.lessor, false)
	return response, err
}

// status returns the part of etcd's status that Tenure reads.
func (e *Etcd) status() *pb.StatusResponse {
	response := &pb.StatusResponse{Header: e.header(), Version: version{}.Version().String(), Leader: 1}
	if e.noSpace {
		response.Errors = append(response.Errors, "memberID:1 alarm:NOSPACE")
	}
	return response
}

// maxOps is etcd's default limit on the number of operations along any path through nested transactions.
const maxOps = 128

// checkOps returns an error if a path through r has more than limit operations.
func checkOps(r *pb.TxnRequest, limit int) error {
	for _, ops := range [][]*pb.RequestOp{r.GetSuccess(), r.GetFailure()} {
		used := max(len(r.GetCompare()), len(r.GetSuccess()), len(r.GetFailure()))
		if used > limit {
			return rpctypes.ErrGRPCTooManyOps
		}
		for _, op := range ops {
			if inner := op.GetRequestTxn(); inner != nil {
				if err := checkOps(inner, limit-used); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// checkPuts returns an error if r may put a key twice, and adds its keys to puts.
func checkPuts(r *pb.TxnRequest, puts map[string]bool) error {
	putsOf := func(ops []*pb.RequestOp) (map[string]bool, error) {
		all := make(map[string]bool)
		for _, op := range ops {
			inner := make(map[string]bool)
			if put := op.GetRequestPut(); put != nil {
				inner[string(put.GetKey())] = true
			} else if nested := op.GetRequestTxn(); nested != nil {
				if err := checkPuts(nested, inner); err != nil {
					return nil, err
				}
			}
			for key := range inner {
				if all[key] {
					return nil, rpctypes.ErrGRPCDuplicateKey
				}
				all[key] = true
			}
		}
		return all, nil
	}
	for _, ops := range [][]*pb.RequestOp{r.GetSuccess(), r.GetFailure()} {
		keys, err := putsOf(ops)
		if err != nil {
			return err
		}
		for key := range keys {
			puts[key] = true
		}
	}
	return nil
}

func (e *Etcd) grant(r *pb.LeaseGrantRequest) (*pb.LeaseGrantResponse, error) {
	if e.noSpace {
		return nil, rpctypes.ErrGRPCNoSpace
	}
	id := r.GetID()
	if id == 0 {
		e.leases++
		id = 0x1000 + e.leases
	}
	granted, err := e.lessor.Grant(lease.LeaseID(id), r.GetTTL())
	if err != nil {
		return nil, err
	}
	return &pb.LeaseGrantResponse{Header: e.header(), ID: int64(granted.ID), TTL: granted.TTL()}, nil
}

// keepAlive renews a lease. A former leader responds immediately without renewing it.
func (e *Etcd) keepAlive(s *stream, r *pb.LeaseKeepAliveRequest) {
	response := &pb.LeaseKeepAliveResponse{ID: r.GetID()}
	if s.connection.link.reachesFormerLeader && (e.electing || e.now() < e.staleUntil) {
		if l := e.lessor.Lookup(lease.LeaseID(r.GetID())); l != nil {
			response.TTL = l.TTL()
		}
		response.Header = e.header()
		response.Header.RaftTerm = e.staleRaftTerm
		s.respond(response)
		return
	}
	e.serve(func() {
		l := e.lessor.Lookup(lease.LeaseID(r.GetID()))
		if l != nil && l.Remaining() > 0 { // Otherwise expire is about to revoke it.
			response.TTL, _ = e.lessor.Renew(lease.LeaseID(r.GetID())) // fails only if the lease no longer exists
		}
		response.Header = e.header()
		s.respond(response)
	})
}

func (e *Etcd) timeToLive(r *pb.LeaseTimeToLiveRequest) *pb.LeaseTimeToLiveResponse {
	response := &pb.LeaseTimeToLiveResponse{Header: e.header(), ID: r.GetID(), TTL: -1}
	l := e.lessor.Lookup(lease.LeaseID(r.GetID()))
	if l == nil {
		return response
	}
	response.TTL, response.GrantedTTL = int64(l.Remaining().Seconds()), l.TTL()
	if r.GetKeys() {
		for _, key := range l.Keys() {
			response.Keys = append(response.Keys, []byte(key))
		}
	}
	return response
}
