package job

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
)

// startStream runs a member of a stream in the fleet's group. Its handlers mark position 7, and wait.
func (f *fleet) startStream(client *clientv3.Client) *process {
	f.t.Helper()

	handler := func(ctx context.Context, p *balancer.Partition) error {
		p.Mark(tenure.At(7))
		<-ctx.Done()
		return nil
	}

	member, err := balancer.New(client, f.group, balancer.Fixed(f.ids...), handler,
		&balancer.Options{OwnerID: "stream", Driver: &driver.Config{Clock: f.clock}})
	require.NoError(f.t, err)

	ctx, stop := context.WithCancel(f.t.Context())
	p := &process{fleet: f, stop: stop, done: make(chan struct{})}
	go func() {
		defer close(p.done)
		p.err = member.Run(ctx)
	}()

	f.t.Cleanup(func() { <-p.done })
	return p
}

// revision returns etcd's current revision.
func (f *fleet) revision() int64 {
	f.t.Helper()

	response, err := f.client.Get(f.t.Context(), f.key(""))
	require.NoError(f.t, err)

	return response.Header.Revision
}

// awaitStopped waits until the group has neither members nor owners.
func (f *fleet) awaitStopped() *groups.Snapshot {
	f.t.Helper()
	return f.await("the group has stopped", func(s *groups.Snapshot) bool {
		return len(s.Members)+s.Ownerships.Len() == 0 && s.Planner.OwnerID == "" && s.Controls.Kind != ""
	})
}

func TestKind_JobIsRefusedByStream(t *testing.T) {
	run(t, 4, func(t *testing.T, f *fleet) {
		var calls tally
		stream := f.startStream(f.connect())
		f.awaitOwned(4)

		// A one-off job is started with the group of the running stream.
		require.ErrorIs(t, f.start("job", calls.handler()).result(), balancer.ErrWrongKind)

		// Between two deploys of the stream, the job is refused too, and writes nothing.
		stream.stop()
		require.NoError(t, stream.result())
		before := f.revision()

		require.ErrorIs(t, f.start("job", calls.handler()).result(), balancer.ErrWrongKind)
		require.Equal(t, before, f.revision())
		require.Empty(t, calls.all())
	})
}

func TestKind_StreamIsRefusedUntilJobIsDeleted(t *testing.T) {
	run(t, 4, func(t *testing.T, f *fleet) {
		require.NoError(t, f.start("job", new(tally).handler()).result())

		// The stream would idle on the finished parts.
		require.ErrorIs(t, f.startStream(f.connect()).result(), balancer.ErrWrongKind)

		require.NoError(t, admin.DeleteGroup(t.Context(), f.observer.Store, f.awaitStopped()))
		f.startStream(f.connect())
		f.awaitOwned(4)
	})
}

func TestKind_DisconnectedStreamDoesNotReturnToJob(t *testing.T) {
	run(t, 4, func(t *testing.T, f *fleet) {
		client, link := f.sim.Client()
		stream := f.startStream(client)
		f.awaitOwned(4)

		// The stream is cut off with marks that it has not stored. An operator deletes its group, and starts a job.
		link.Refuse()
		require.NoError(t, admin.DeleteGroup(t.Context(), f.observer.Store, f.awaitStopped()))
		f.start("job", Whole(func(context.Context, Part) error {
			<-t.Context().Done()
			return nil
		}), parallelism(1))
		f.awaitOwned(1)

		// The stream returns. It must not store its marks in the parts that have no owner yet.
		link.Heal()
		require.ErrorIs(t, stream.result(), balancer.ErrWrongKind)

		written, err := f.client.Get(t.Context(), f.key("checkpoint/"), clientv3.WithPrefix())
		require.NoError(t, err)
		require.Empty(t, written.Kvs)
	})
}
