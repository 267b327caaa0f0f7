package tenuretest

import (
	"context"
	"fmt"
	"maps"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/internal/groups"
)

// WaitBalanced waits until a group has that many members, they own all its partitions, and their shares differ by at
// most one partition. It returns the partitions of each member in byte order, by owner ID. Their handlers may not have
// started yet.
//
// It fails the test after [Options].Timeout, or as soon as a replica has failed, and shows who owns what. A group
// with paused or finished partitions never becomes balanced in this sense, and neither does one whose shares are meant
// to differ, as with weights. For the end of a job, use [Replica.Wait].
func (e *Etcd) WaitBalanced(group tenure.Group, members int) (shares map[string][]string) {
	e.tb.Helper()

	store, err := groups.Open(e.observer, e.options.Prefix, zap.NewNop())
	e.check("open the store", err)
	defer store.Close()

	opening, cancel := context.WithTimeout(context.Background(), e.options.Timeout)
	defer cancel()

	directory, err := balancer.OpenDirectory(opening, e.observer, group, nil)
	e.check("read the owners", err)
	defer directory.Close()

	records := store.NewReader(group)
	action := fmt.Sprintf("wait until group %v under %s is balanced among %d members", group, e.keys.Prefix, members)
	e.await(action, func(ctx context.Context) error {
		if _, err := records.Read(ctx); err != nil {
			return err
		}

		var others []string
		shares, others = sharesOf(records.Snapshot, directory)
		controls := records.Controls
		listed := len(controls.Partitions) - len(groups.LackedByAll(records.Members))
		if len(shares) == members && len(others) == 0 && areEven(shares, listed) {
			return nil
		}

		if len(shares) == 0 && len(controls.Partitions) == 0 {
			return explainMissing(ctx, store)
		}

		return fmt.Errorf("members and their partitions: %q\nnot owned by a member: %q\npaused: %q\nfinished: %q",
			shares, others, slices.Sorted(maps.Keys(controls.Paused)), slices.Sorted(maps.Keys(controls.Finished)))
	})

	return shares
}

// explainMissing returns the error for a group that no member has joined. The test may have misnamed it.
func explainMissing(ctx context.Context, store *groups.Store) error {
	keys := store.Session.Keys
	response, err := store.Session.Txn.Get(ctx, keys.Prefix+"/", clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return err
	}

	var names []string
	for _, kv := range response.Kvs {
		if group, _, _, err := keys.Parse(string(kv.Key)); err == nil {
			names = append(names, group.String())
		}
	}

	// etcd sorts by key, so a group's keys are adjacent.
	return fmt.Errorf("no member has joined it; the groups under that prefix are %q", slices.Compact(names))
}

// sharesOf returns the partitions of each member, and the others: those that no member owns, and those that are
// still draining after all sources have dropped them.
func sharesOf(snapshot *groups.Snapshot, directory *balancer.Directory) (shares map[string][]string, others []string) {
	shares = make(map[string][]string)
	for id := range snapshot.Members {
		shares[id] = nil
	}

	dropped := groups.LackedByAll(snapshot.Members)
	for _, partition := range snapshot.Controls.Partitions {
		owner, _ := directory.Owner(partition)
		_, isMember := shares[owner.ID]

		switch isDropped := slices.Contains(dropped, partition); {
		case isMember && !isDropped:
			shares[owner.ID] = append(shares[owner.ID], partition)
		case isMember || !isDropped:
			others = append(others, partition)
		}
	}

	return shares, others
}

// areEven reports whether each share is the average, rounded up or down.
func areEven(shares map[string][]string, partitions int) bool {
	for _, share := range shares {
		least := partitions / len(shares)
		if len(share) < least || len(share) > least+1 {
			return false
		}
	}

	// The first member joins before it writes the list of partitions.
	return partitions > 0
}
