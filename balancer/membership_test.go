package balancer

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
)

// Two members of one process would each get half of the partitions. That is an error, unless the program has chosen
// both owner IDs.
func TestJoin_TwoMembersOfOneProcess(t *testing.T) {
	t.Parallel()
	for name, ids := range map[string][2]string{
		"no IDs": {}, "first has an ID": {"a", ""}, "second has an ID": {"", "b"},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, 2, func(t *testing.T, f *fleet) {
				first := f.start(ids[0], idleHandler)
				f.awaitBalanced(1)
				second := f.start(ids[1], func(context.Context, *Partition) error {
					assert.Fail(t, "the second member runs a handler")
					return nil
				})
				<-second.done
				require.ErrorIs(t, second.err, ErrAlreadyMember)
				require.ErrorContains(t, second.err, first.OwnerID())
				f.awaitOwned(first.OwnerID(), 2)
			})
		})
	}
}

func TestJoin_OneOfTwoConcurrentMembersRemains(t *testing.T) {
	run(t, 2, func(t *testing.T, f *fleet) {
		failed, remains := f.make("", Fixed(f.ids...), idleHandler), f.make("", Fixed(f.ids...), idleHandler)
		failed.run()
		remains.run()
		select {
		case <-failed.done:
		case <-remains.done:
			failed, remains = remains, failed
		}
		require.ErrorIs(t, failed.err, ErrAlreadyMember)
		f.awaitOwned(remains.OwnerID(), 2)
	})
}

// Containers can have the same host name and process ID.
func TestJoin_AllowsOtherProcessWithSameHostAndPID(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		m := f.make("", Fixed(f.ids...), idleHandler)
		other := processInfo(&m.options)
		other.OwnerID, other.Instance, other.Process, other.Lacks = "other", "other", "other", f.ids
		_, err := groups.New(f.make("other", Fixed(), idleHandler).store.Session()).
			Join(soon(t), f.group, groups.Stream, other)
		require.NoError(t, err)
		m.run()
		f.awaitOwned(m.OwnerID(), 1)
	})
}

// A member that could not reach etcd when it left still has a record. It does not keep the process from joining again.
func TestJoin_AllowsStalePredecessorInSameProcess(t *testing.T) {
	simulate(t, 2, func(t *testing.T, f *fleet) {
		f.ttl = 10 * time.Second
		left := processInfo(&f.make("", Fixed(f.ids...), idleHandler).options)
		left.Instance = "left"
		granted, err := f.client.Grant(soon(t), 10)
		require.NoError(t, err)
		f.put("member", left.OwnerID, string(record.Encode(left)), clientv3.WithLease(granted.ID))
		f.awaitOwned(f.start("", idleHandler).OwnerID(), 2)
	})
}

// A program that reloads its configuration may start the next member while the last one drains.
func TestJoin_AllowsDrainingPredecessor(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		var events eventLog
		began, joined := make(chan struct{}), make(chan struct{})
		first := f.start("", func(context.Context, *Partition) error {
			close(began)
			<-joined
			return nil
		})
		<-began
		first.end()
		second := f.start("", idleHandler, recordIn(&events))
		events.await(t, EventJoined, 1)
		close(joined)
		f.awaitOwned(second.OwnerID(), 1)
	})
}
