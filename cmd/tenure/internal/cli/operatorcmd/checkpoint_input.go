package operatorcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/cmd/tenure/internal/transfer"
	"github.com/tenure-go/tenure/internal/groups"
)

// This file is how an import reads its file or container.

// memoryPerLine is what an import needs for a typical line, including the group's own records.
const memoryPerLine = "2 kB"

// readFile reads the records of a file, which must have some.
func (f *importFlags) readFile(name string) (_ []groups.PartitionRecords, err error) {
	file := os.Stdin
	if name != "-" {
		if file, err = os.Open(name); err != nil { //nolint:gosec // The user picks the name.
			return nil, &problem.Error{Kind: problem.Usage, What: "FILE cannot be read", Err: err}
		}

		defer file.Close() //nolint:errcheck // It is only read.
	}

	var text io.Reader = file
	if !f.anySize {
		text, err = transfer.DefaultLimits().Check(file)
	}

	if err != nil {
		return nil, &problem.Error{
			Kind: problem.Usage, What: name + " was not imported", Err: err,
			Do: advice.Text("If this machine has " + memoryPerLine + " of memory for each line, add --any-size."),
		}
	}

	// An empty file is probably the output of a command that has failed.
	wanted, err := transfer.ReadLines(text)
	if len(wanted) == 0 {
		err = cmp.Or(err, errors.New("it is empty"))
	}

	if err != nil {
		return nil, &problem.Error{
			Kind: problem.Usage, What: name + " is not an export of checkpoints; nothing was changed", Err: err,
		}
	}

	return wanted, nil
}

// readBlobs reads the checkpoints that Event Hubs clients have written to a container, which must have some.
func readBlobs(ctx context.Context, a *cli.App, address string, group tenure.Group) ([]groups.PartitionRecords, error) {
	container, err := openBlobs(a, address)
	if err != nil {
		return nil, err
	}

	bounded, cancel := context.WithTimeout(ctx, blobLimit)
	defer cancel()

	found, err := container.Read(bounded, group)
	if err != nil {
		return nil, fmt.Errorf("read the checkpoints in the container, nothing was changed: %w", err)
	}

	if len(found.Legacy) > 0 {
		remedy := "tenure checkpoint reset GROUP PARTITION... --source eventhubs --to POSITION, after the import"
		if len(found.Checkpoints) == 0 {
			remedy = "tenure checkpoint reset GROUP --all --if-new --source eventhubs --to TIME, instead of the import"
		}

		a.Log.Warn("partitions have only checkpoints of retired clients, which are not imported",
			zap.Strings("partition_ids", found.Legacy), zap.String("remedy", remedy))
	}

	switch {
	case len(found.Checkpoints) == 0:
		do := "It has no checkpoints. Check the URL."
		if len(found.Others) > 0 {
			do = "It has checkpoints of " + strings.Join(inspect.Sorted(found.Others), ", ") + "."
		}

		return nil, problem.Misuse("the container has no checkpoints of "+group.String(), do)
	case len(found.Owners) > 0:
		a.Log.Warn("partitions still have owners, whose next checkpoints are not imported",
			zap.Strings("owners", inspect.Sorted(found.Owners)), zap.Time("latest_claim", found.LatestClaim))
	}

	return lists.Map(sorted(found.Checkpoints), func(c tenure.Checkpoint) groups.PartitionRecords {
		return groups.PartitionRecords{Checkpoint: c}
	}), nil
}
