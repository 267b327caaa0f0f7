package etcdsim

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"google.golang.org/protobuf/proto"
)

// watch processes a request on a watch stream. The caller must hold mu.
func (e *Etcd) watch(s *stream, r *pb.WatchRequest) {
	if s.watching == nil {
		s.watching = e.kv.NewWatchStream()
		e.running.Go(func() { e.sendEvents(s) })
	}
	header := e.header()
	switch {
	case r.GetCreateRequest() != nil:
		create := r.GetCreateRequest()
		end := create.GetRangeEnd()
		switch {
		case len(end) == 0:
			end = nil // only this key
		case len(end) == 1 && end[0] == 0:
			end = []byte{} // all keys from this one on
		}
		id, err := s.watching.Watch(context.Background(), mvcc.WatchID(create.GetWatchId()), create.GetKey(), end,
			create.GetStartRevision(), v3rpc.FiltersFromRequest(create)...)
		if err != nil {
			e.respondToWatch(s, &pb.WatchResponse{
				Header: header, WatchId: -1, Canceled: true, CancelReason: err.Error(), Created: true,
			})
			return
		}
		e.respondToWatch(s, &pb.WatchResponse{Header: header, WatchId: int64(id), Created: true})
	case r.GetCancelRequest() != nil:
		id := r.GetCancelRequest().GetWatchId()
		if s.watching.Cancel(mvcc.WatchID(id)) == nil {
			e.respondToWatch(s, &pb.WatchResponse{Header: header, WatchId: id, Canceled: true})
		}
	case r.GetProgressRequest() != nil:
		s.watching.RequestProgressAll()
	}
}

// sendEvents sends the events of a watch stream until it is closed.
func (e *Etcd) sendEvents(s *stream) {
	defer s.watching.Close()
	for {
		select {
		case received := <-s.watching.Chan():
			events := make([]*mvccpb.Event, len(received.Events))
			for i, event := range received.Events {
				events[i] = proto.CloneOf(event) // Other watches share the event.
			}
			e.mu.Lock()
			if !s.connection.link.silentWatches {
				e.respondToWatch(s, &pb.WatchResponse{
					Header:  e.fillHeader(&pb.ResponseHeader{Revision: received.Revision}),
					WatchId: int64(received.WatchID), Events: events,
					CompactRevision: received.CompactRevision, Canceled: received.CompactRevision != 0,
				})
			}
			e.mu.Unlock()
		case <-s.ctx.Done():
			return
		case <-s.connection.ended:
			return
		case <-e.stopped:
			return
		}
	}
}
