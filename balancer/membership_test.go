package balancer

import (
	"context"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
)

// Two live members never share an owner ID. The error describes the member that has it, so that an operator can find
// that process.
func TestJoin_RejectsDuplicateOwnerID(t *testing.T) {
	run(t, 2, func(t *testing.T, f *fleet) {
		f.start("a", idleHandler)
		first := f.awaitBalanced(1).Members["a"]

		err := f.start("a", idleHandler).awaitRunResult()

		require.ErrorIs(t, err, groups.ErrOwnerInUse)
		var inUse *groups.OwnerInUseError
		require.ErrorAs(t, err, &inUse)
		require.Equal(t, first.StartedAt, inUse.Member.StartedAt)
	})
}

// A record whose lease is not renewed is no duplicate. A member with the same owner ID waits until it has expired.
func TestJoin_WaitsForExpiryOfRecordWithSameOwnerID(t *testing.T) {
	runOnSharedEtcd(t, 2, func(t *testing.T, f *fleet) {
		const deadTTL = 3 * time.Second

		// A member has crashed, and nothing proves that.
		crashed := time.Now()
		f.putForDeadProcess("member", "a", `{"owner_id":"a","instance":"dead"}`, deadTTL)

		// Its successor gets the partitions in the end.
		f.start("a", idleHandler)
		f.awaitBalanced(1)
		require.GreaterOrEqual(t, time.Since(crashed), deadTTL)

		f.requireAllLeaveCleanly()
	})
}

// Two members of one process would each get half of the partitions. That is an error, unless the program has chosen
// both owner IDs.
func TestJoin_TwoMembersOfOneProcess(t *testing.T) {
	t.Parallel()

	for name, ids := range map[string]struct{ first, second string }{
		"no IDs":           {},
		"first has an ID":  {first: "a"},
		"second has an ID": {second: "b"},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, 2, func(t *testing.T, f *fleet) {
				first := f.start(ids.first, idleHandler)
				f.awaitBalanced(1)

				// The second member fails before it handles anything, and its error names the first.
				err := f.start(ids.second, func(context.Context, *Partition) error {
					assert.Fail(t, "the second member runs a handler")
					return nil
				}).awaitRunResult()
				require.ErrorIs(t, err, ErrAlreadyMember)
				require.ErrorContains(t, err, first.OwnerID())

				f.awaitOwned(first.OwnerID(), 2)
			})
		})
	}
}

// If two members of one process join concurrently, each may see the other. Only one of them fails.
func TestJoin_OneOfTwoConcurrentMembersRemains(t *testing.T) {
	run(t, 2, func(t *testing.T, f *fleet) {
		one := f.make("", Fixed(f.ids...), idleHandler)
		other := f.make("", Fixed(f.ids...), idleHandler)
		one.run()
		other.run()

		// Either of them can lose.
		select {
		case <-one.done:
			require.ErrorIs(t, one.err, ErrAlreadyMember)
			f.awaitOwned(other.OwnerID(), 2)
		case <-other.done:
			require.ErrorIs(t, other.err, ErrAlreadyMember)
			f.awaitOwned(one.OwnerID(), 2)
		case <-soon(t).Done():
			t.Fatal("both members are still running")
		}
	})
}

// Containers can have the same host name and process ID, so these do not identify a process.
func TestJoin_AllowsOtherProcessWithSameHostAndPID(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		m := f.make("", Fixed(f.ids...), idleHandler)

		// Another container has joined, and renews its lease. It lists no partitions, so it gets none.
		container := processInfo(&m.options)
		container.OwnerID = "other"
		container.Instance = "other"
		container.Process = "other"
		container.Lacks = f.ids
		session := f.make("other", Fixed(), idleHandler).store.Session()
		_, err := groups.New(session).Join(soon(t), f.group, groups.Stream, container)
		require.NoError(t, err)

		m.run()
		f.awaitOwned(m.OwnerID(), 1)
	})
}

// A member that could not reach etcd when it left still has a record. It does not keep the process from joining again.
func TestJoin_AllowsStalePredecessorInSameProcess(t *testing.T) {
	simulate(t, 2, func(_ *testing.T, f *fleet) {
		f.ttl = 10 * time.Second

		// The record names this process, but its lease is no longer renewed.
		stale := processInfo(&f.make("", Fixed(f.ids...), idleHandler).options)
		stale.Instance = "left"
		f.putForDeadProcess("member", stale.OwnerID, string(record.Encode(stale)), f.ttl)

		next := f.start("", idleHandler)
		f.awaitOwned(next.OwnerID(), 2)
	})
}

// A program that reloads its configuration may start the next member while the last one drains.
func TestJoin_AllowsDrainingPredecessor(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		// The first member begins to leave, but its handler is still busy.
		started := make(chan struct{})
		finishDrain := make(chan struct{})
		first := f.start("", func(context.Context, *Partition) error {
			close(started)
			<-finishDrain
			return nil
		})
		receive(t, started, "the handler starts")
		first.end()

		// The second member joins during the drain.
		var events eventLog
		second := f.start("", idleHandler, recordIn(&events))
		events.await(t, EventJoined, 1)

		// It gets the partition after the drain.
		close(finishDrain)
		f.awaitOwned(second.OwnerID(), 1)
	})
}

// If each member read the records of all others, the cost of a fleet's start would be quadratic.
func TestJoin_DefaultOwnerIDReadsNoOtherMembers(t *testing.T) {
	// Other tests in this process choose their owner IDs.
	const isAlone = "TENURE_TEST_ALONE"
	if os.Getenv(isAlone) == "" {
		parallelUnlessRealEtcd(t)
		alone := testkit.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
		alone.Env = append(os.Environ(), isAlone+"=1")
		output, err := alone.CombinedOutput()
		require.NoError(t, err, "%s", output)

		return
	}

	inBubble(t, 1, func(t *testing.T, f *fleet) {
		// A planner does read all members.
		f.putForDeadProcess("planner", "current", `{"owner_id":"b"}`, time.Hour)

		var events eventLog
		client := f.connect(beforeEachRequest(func(request any) error {
			read, _ := request.(*pb.RangeRequest)
			assert.NotEqual(t, f.key("member", ""), string(read.GetKey()))

			return nil
		}))

		f.makeWith(client, "", Fixed(f.ids...), idleHandler, recordIn(&events)).run()
		events.await(t, EventJoined, 1)
	})
}
