package groups

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/integration/testkit/network"
	"github.com/tenure-go/tenure/internal/groups/paged"
	"github.com/tenure-go/tenure/internal/record"
)

// onePerPage also makes each page a transaction of its own.
const onePerPage paged.Size = 1

// pagedGroup is a group on a simulated etcd.
type pagedGroup struct {
	*stores

	t      *testing.T
	group  tenure.Group
	client *clientv3.Client
	txns   *network.TxnCounter
}

func withPagedGroup(t *testing.T, test func(*testing.T, *pagedGroup)) {
	t.Helper()
	t.Parallel()

	synctest.Test(t, func(t *testing.T) {
		g := &pagedGroup{t: t, group: harness.Group(t), txns: network.NewTxnCounter()}
		g.client, _ = etcdsim.New(t, 1).Client(g.txns.OnClient)
		g.stores = startCandidate(t, g.client)

		test(t, g)
	})
}

func letters(text string) []string { return strings.Split(text, "") }

func (g *pagedGroup) key(name string) string { return g.Store.Session.Keys.Group(g.group) + name }

func (g *pagedGroup) newList() *List { return g.NewList(g.group, onePerPage) }

func (g *pagedGroup) add(ids string) {
	g.t.Helper()
	require.NoError(g.t, g.newList().Add(g.t.Context(), letters(ids)))
}

func (g *pagedGroup) delete(name string) {
	g.t.Helper()
	_, err := g.client.Delete(g.t.Context(), g.key(name))
	require.NoError(g.t, err)
}

func (g *pagedGroup) snapshot() *Snapshot {
	g.t.Helper()
	s, err := g.Read(g.t.Context(), g.group)
	require.NoError(g.t, err)

	return s
}

func (g *pagedGroup) requireList(want string) {
	g.t.Helper()
	require.Equal(g.t, letters(want), g.snapshot().Controls.Partitions)
}

// stopAfterWrites returns a context that is canceled once etcd has applied that many writes.
func (g *pagedGroup) stopAfterWrites(n int) context.Context {
	ctx, stop := context.WithCancel(g.t.Context())
	g.txns.SetHooks(nil, func(request *pb.TxnRequest) {
		if network.Writes(request) {
			if n--; n == 0 {
				stop()
			}
		}
	})

	return ctx
}

// copiesOfWrites returns the writes that do sends.
func (g *pagedGroup) copiesOfWrites(do func()) (copies []*pb.TxnRequest) {
	g.txns.SetHooks(func(request *pb.TxnRequest) {
		if network.Writes(request) {
			copies = append(copies, proto.CloneOf(request))
		}
	}, nil)
	defer g.txns.SetHooks(nil, nil)

	do()
	require.NotEmpty(g.t, copies)

	return copies
}

func (g *pagedGroup) requireRejected(copies []*pb.TxnRequest) {
	g.t.Helper()

	for _, late := range copies {
		response, err := pb.NewKVClient(g.client.ActiveConnection()).Txn(g.t.Context(), late)
		require.NoError(g.t, err)
		require.False(g.t, response.GetSucceeded())
	}
}

// elect returns a planner that has read the assignments, and those.
func (g *pagedGroup) elect(owner string) (*Planner, map[string]Assignment) {
	g.t.Helper()

	p := becomePlanner(g.t, g.stores, g.group, owner)
	p.PageSize = onePerPage
	g.t.Cleanup(func() { p.Resign(context.Background()) })

	all, err := p.Assignments(g.t.Context())
	require.NoError(g.t, err)

	return p, all
}

func TestList_NewOneAppearsOnlyWhenComplete(t *testing.T) {
	withPagedGroup(t, func(t *testing.T, g *pagedGroup) {
		// The first member stops after two pages. Otherwise "c" would count as added later, or as removed.
		require.Error(t, g.newList().Add(g.stopAfterWrites(2), letters("abcd")))
		require.True(t, g.snapshot().IsNew())

		// The next one continues.
		g.add("cde")
		g.requireList("abcde")
	})
}

func TestList_InterruptedChangeLosesNothing(t *testing.T) {
	withPagedGroup(t, func(t *testing.T, g *pagedGroup) {
		// The list outgrows its head, and the writer stops before it has moved "x" to a page.
		require.NoError(t, g.AddPartitions(t.Context(), g.group, letters("wx")))
		require.Error(t, g.newList().Add(g.stopAfterWrites(2), letters("a")))
		g.requireList("awx")

		g.add("b")
		g.requireList("abwx")
	})
}

func TestList_RejectsLateCopies(t *testing.T) {
	withPagedGroup(t, func(t *testing.T, g *pagedGroup) {
		copies := g.copiesOfWrites(func() { g.add("abc") })

		// Another partition takes the place of "b" on its page.
		list := g.newList()
		_, err := list.Read(t.Context())
		require.NoError(t, err)

		copies = append(copies, g.copiesOfWrites(func() {
			_, err = list.Remove(t.Context(), map[string]bool{"b": true})
			require.NoError(t, err)
		})...)
		g.add("z")

		g.requireRejected(copies)
		g.requireList("acz")
	})
}

func TestList_OutdatedCopyOverwritesNothing(t *testing.T) {
	withPagedGroup(t, func(t *testing.T, g *pagedGroup) {
		g.add("ab")

		outdated := g.newList()
		_, err := outdated.Read(t.Context())
		require.NoError(t, err)

		// Both want the third page.
		g.add("c")
		require.NoError(t, outdated.Add(t.Context(), letters("d")))
		g.requireList("abcd")
	})
}

func TestList_MissingPageIsCorrupt(t *testing.T) {
	withPagedGroup(t, func(t *testing.T, g *pagedGroup) {
		g.add("abc")

		// A member and the planner have read the list before.
		list, view := g.newList(), g.NewReader(g.group)
		_, err := list.Read(t.Context())
		require.NoError(t, err)
		_, err = view.Read(t.Context())
		require.NoError(t, err)

		g.delete("control/partitions/1")

		// No reader takes it for a shorter list, and no writer replaces it.
		_, err = list.Read(t.Context())
		require.ErrorIs(t, err, tenure.ErrCorruptRecord)
		require.ErrorContains(t, err, "page 1 of 3 is missing")
		require.ErrorIs(t, list.Add(t.Context(), letters("d")), tenure.ErrCorruptRecord)

		_, err = view.Read(t.Context())
		require.NoError(t, err)

		for _, s := range []*Snapshot{g.snapshot(), view.Snapshot} {
			require.Nil(t, s.Controls.Partitions)
			require.Contains(t, s.Corrupt, g.key("control/partitions"))
		}

		// Once an operator has deleted the head, the remaining pages do not count.
		g.delete("control/partitions")
		require.NoError(t, list.Add(t.Context(), letters("xy")))
		g.requireList("xy")
		require.Empty(t, g.snapshot().Corrupt)
	})
}

// Each member of a large group would pay for the pages before it can join, and keep them.
func TestList_ReadsNoPagesOfExpectedList(t *testing.T) {
	withPagedGroup(t, func(t *testing.T, g *pagedGroup) {
		ids := letters("abc")
		g.add("abc")

		list := g.newList()
		listed, err := list.ReadExpecting(t.Context(), ids, DigestPartitions(ids))
		require.NoError(t, err)
		require.Equal(t, ids, listed)
		require.False(t, list.hasCopy)

		g.add("d")
		listed, err = list.ReadExpecting(t.Context(), ids, DigestPartitions(ids))
		require.NoError(t, err)
		require.Equal(t, letters("abcd"), listed)
	})
}

// A source lists a partition again just as the planner is about to remove it.
func TestPrune_YieldsToKeep(t *testing.T) {
	withPagedGroup(t, func(t *testing.T, g *pagedGroup) {
		g.add("abc")
		planner, _ := g.elect("a")
		view := g.NewReader(g.group)
		_, err := view.Read(t.Context())
		require.NoError(t, err)

		require.NoError(t, g.newList().Keep(t.Context(), letters("b")))

		isRemoved, err := planner.Prune(t.Context(), view, letters("b"))
		require.NoError(t, err)
		require.False(t, isRemoved)
		g.requireList("abc")
	})
}

func TestPlanner_SuccessorContinuesInterruptedAssignment(t *testing.T) {
	withPagedGroup(t, func(t *testing.T, g *pagedGroup) {
		first, _ := g.elect("a")
		require.NoError(t, first.Assign(t.Context(), planOf(byOwner{"m": assignTo(letters("abcd")...)})))

		// The planner stops after it has replaced "a", and before it has replaced "c".
		next := planOf(byOwner{"m": assignTo(letters("bdxy")...)})
		require.Error(t, first.Assign(g.stopAfterWrites(1), next))
		first.Resign(t.Context())

		// Its successor finds what has been written, and that it is not all.
		second, found := g.elect("b")
		require.Equal(t, letters("bcdx"), found["m"].Partitions)
		require.True(t, found["m"].Partial)
		require.Equal(t, found, g.snapshot().Assignments)

		require.NoError(t, second.Assign(t.Context(), next))
		require.Equal(t, letters("bdxy"), g.snapshot().Assignments["m"].Partitions)
		require.False(t, g.snapshot().Assignments["m"].Partial)
	})
}

func TestPlanner_RejectsLatePages(t *testing.T) {
	withPagedGroup(t, func(t *testing.T, g *pagedGroup) {
		p, _ := g.elect("a")
		copies := g.copiesOfWrites(func() {
			require.NoError(t, p.Assign(t.Context(), planOf(byOwner{"m": assignTo(letters("abc")...)})))
		})
		require.NoError(t, p.Assign(t.Context(), planOf(byOwner{"m": assignTo(letters("xyz")...)})))

		g.requireRejected(copies)
		require.Equal(t, letters("xyz"), g.snapshot().Assignments["m"].Partitions)
	})
}

func TestPlanner_DeletesPagesWithAssignment(t *testing.T) {
	withPagedGroup(t, func(t *testing.T, g *pagedGroup) {
		p, _ := g.elect("a")
		require.NoError(t, p.Assign(t.Context(), planOf(byOwner{"m": assignTo(letters("abc")...)})))

		// "tenure group delete" would delete them too.
		kvs, _, err := g.Store.Session.List(t.Context(), g.group, record.KindAssignment)
		require.NoError(t, err)
		require.Len(t, kvs, 4)

		for _, kv := range kvs {
			require.True(t, IsRecord(g.Store.Session.Keys, kv), string(kv.Key))
		}

		require.NoError(t, p.Assign(t.Context(), planOf(byOwner{"m": nil})))
		kvs, _, err = g.Store.Session.List(t.Context(), g.group, record.KindAssignment)
		require.NoError(t, err)
		require.Empty(t, kvs)
	})
}

// A new planner balances by the previous loads, so that nothing moves.
func TestPlanner_KeepsLoadsOnPages(t *testing.T) {
	withPagedGroup(t, func(t *testing.T, g *pagedGroup) {
		p, _ := g.elect("a")
		require.NoError(t, p.Assign(t.Context(), planOf(byOwner{"m": {Partitions: letters("xy"), Loads: []int64{7, 8}}})))

		// The new partition comes first, but its page is the last.
		next := &Assignment{Partitions: letters("axy"), Loads: []int64{0, 7, 8}}
		writes := g.copiesOfWrites(func() { require.NoError(t, p.Assign(t.Context(), planOf(byOwner{"m": next}))) })

		require.Len(t, writes, 1)
		require.Equal(t, next.Loads, g.snapshot().Assignments["m"].Loads)
	})
}

func TestWatchAssignment_ReportsOnlyCompleteOnes(t *testing.T) {
	withPagedGroup(t, func(t *testing.T, g *pagedGroup) {
		p, _ := g.elect("a")
		assign := func(ids string) {
			require.NoError(t, p.Assign(t.Context(), planOf(byOwner{"m": assignTo(letters(ids)...)})))
		}
		assign("abc")

		reported := make(chan []string, 10)
		go func() {
			_ = g.WatchAssignment(t.Context(), g.group, "m", func(a Assignment) { reported <- a.Partitions })
		}()
		require.Equal(t, letters("abc"), <-reported)

		// A page is lost. If the member followed the next change, it would release "b".
		g.delete("assignment/m/1")
		assign("abcd")

		// The planner finds that out, and writes the assignment again.
		found, err := p.Assignments(t.Context())
		require.NoError(t, err)
		require.Empty(t, found)

		p.PageSize = paged.DefaultSize
		assign("abcde")

		require.Equal(t, letters("abcde"), <-reported)
	})
}

func TestWatchAssignment_IgnoresPartialOnes(t *testing.T) {
	withPagedGroup(t, func(t *testing.T, g *pagedGroup) {
		whole := planOf(byOwner{"m": assignTo(letters("abc")...)})

		// The planner stops after the first page.
		first, _ := g.elect("a")
		require.Error(t, first.Assign(g.stopAfterWrites(1), whole))
		first.Resign(t.Context())

		reported := make(chan []string, 10)
		go func() {
			_ = g.WatchAssignment(t.Context(), g.group, "m", func(a Assignment) { reported <- a.Partitions })
		}()
		synctest.Wait()

		// A member that runs all three must not release two of them before the successor has written the rest.
		second, _ := g.elect("b")
		require.NoError(t, second.Assign(t.Context(), whole))
		require.Equal(t, letters("abc"), <-reported)
	})
}
