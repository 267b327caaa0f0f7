package consumercmd

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/internal/groups"
)

// checkCount returns an error if a job has progress under another number of --partitions, or has a higher one.
//
// Workers often divide their rows by id % N. If part 1 of 4 is done and the job continues with 6, row 7 now belongs to
// that part, and is never done.
func (f *runFlags) checkCount(ctx context.Context, store *etcdstore.Store) error {
	if !f.isJob() || f.partitions == 0 {
		return nil
	}

	records := groups.New(store.Session())
	listed, err := records.ListPartitions(ctx, f.group)
	if err != nil && !errors.Is(err, tenure.ErrCorruptRecord) {
		return fmt.Errorf("read the job's parts: %w", err)
	}

	count := countOf(listed)
	if count == 0 || count == f.partitions {
		return nil
	}

	group, err := records.Read(ctx, f.group)
	if err != nil {
		return fmt.Errorf("read the job's progress: %w", err)
	}

	// A lower number removes no parts. If we accepted it, we would refuse the same command once the first part has begun.
	hasProgress := group.Checkpoints.Len() > 0 || group.Ownerships.Len() > 0
	mayChange := !hasProgress && f.partitions > count
	if !group.IsJob() || mayChange {
		return nil
	}

	// count is only a guess. The job may have begun as a trial with --partition-ids, or have lost its last part.
	return problem.Misuse(
		fmt.Sprintf("--partitions is %d, but the highest part of the job %v is %d", f.partitions, f.group, count-1),
		fmt.Sprintf("Workers that divide their work by --partitions omit some of it if that changes. "+
			"Continue with --partitions %d if the job was started with that, or start over in another --group. "+
			`If each part keeps its meaning, use --partition-ids "$(seq -s, 0 %d)".`, count, f.partitions-1))
}

// countOf returns the value of --partitions that has produced a job's parts, or 0 if they have other names. An operator
// may have removed some.
func countOf(parts []string) int {
	count := 0
	for _, id := range parts {
		if n, err := strconv.Atoi(id); err == nil && strconv.Itoa(n) == id {
			count = max(count, n+1)
		}
	}

	return count
}
