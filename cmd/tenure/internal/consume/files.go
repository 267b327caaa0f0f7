package consume

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/cmd/tenure/internal/filestream"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/seqset"
)

const (
	sourceInterval = time.Second // between listings of the directory

	// maxMissing limits how many partitions with missing files a member gives up at a time, because its member record
	// lists them until they are removed.
	maxMissing = 500
)

// FilesHelp describes --source files.
const FilesHelp = `Files: With --source files:DIR, each file in a directory is a partition, and each line an event. All
processes must see the same directory. The command finds new files, and follows files as they grow.
It ignores subdirectories, hidden files, compressed files and backups (app.log~). A line is limited
to 1 MiB, and is printed once it is complete.

Changed files: If a file still starts with the content already read, the command prints only the new
lines, for example after an editor or rsync saves a longer copy. Otherwise it restarts at the first
line. It reads deleted files to their end, and removes their partitions and checkpoints. A renamed
file is a new partition. Do not use the command for rotated logs, because it would print
their lines again. Use a log shipper, such as Fluent Bit or Vector.`

// Files is the [Stream] of a directory's files.
type Files struct {
	*filestream.Folder

	group tenure.Group
	start azeventhubs.StartPosition
	from  filestream.Place // start, as a place in a file
	log   *zap.Logger
}

// OpenFiles opens the directory of a group.
func OpenFiles(dir string, r Request) (*Files, error) {
	from, err := placeAt(r.From)
	if err != nil {
		return nil, &problem.Error{Kind: problem.Usage, What: "--from", Err: err}
	}

	folder, err := filestream.Open(dir, r.Log)
	if err != nil {
		return nil, &problem.Error{Kind: problem.Usage, What: "--source files:" + dir + " cannot be read", Err: err,
			Do: "Give a directory that this user can read. It may be empty."}
	}

	return &Files{folder, r.Group, r.From, from, r.Log}, nil
}

// Consume implements [Stream].
func (f *Files) Consume(ctx context.Context, config Config) error {
	return config.guarded(ctx, f.group, func(ctx context.Context, g *guard) error {
		return f.printLines(ctx, config, g.mirror)
	})
}

func (f *Files) printLines(ctx context.Context, config Config, mirror *groups.Mirror) error {
	c := &filesConsumer{Config: config, Files: f, records: groups.New(config.Store.Session()), mirror: mirror}
	c.SourceInterval = sourceInterval
	c.Driver = config.newDriver()
	c.Options.Lag = func(ctx context.Context, partition string, after tenure.Position) (int64, error) {
		lag, err := f.Lag(ctx, partition, after, nil)
		if errors.Is(err, fs.ErrNotExist) {
			// The file was deleted, and the partition is about to be removed.
			return 0, nil
		}

		return lag, err
	}

	return c.consume(ctx, func(out *output) (Runner, error) {
		c.out = out
		return balancer.New(c.records.Client, f.group, c.source, c.handle, &c.Options.Options)
	})
}

// filesConsumer is the state of one [Files.Consume] call.
type filesConsumer struct {
	Config
	*Files

	records *groups.Store

	mirror *groups.Mirror
	out    *output

	// Only source uses these. The balancer never calls it concurrently.
	home fs.FileInfo // the directory when it was last listed
	ours []string    // partitions whose file is or was in that directory
}

// source returns the partitions whose files this member can read. It removes the others from the group.
func (c *filesConsumer) source(ctx context.Context) ([]string, error) {
	seen := c.mirror.Snapshot() // before the listing, so that a new file is not missing from it
	known := seen.Controls.Partitions
	listed, home, err := c.Partitions()
	if err != nil {
		return nil, fmt.Errorf("list the files: %w", err)
	}

	reading := c.Reading()
	names := slices.Concat(listed, reading)
	missing := without(without(known, listed), reading)
	switch {
	case os.SameFile(home, c.home):
	case c.home != nil:
		// A file system was mounted or unmounted.
		c.ours = nil
	case len(missing) < len(known):
		// The process has just started. The missing files were deleted earlier.
		c.ours = known
	case len(known) > 0:
		// This may be the wrong directory.
		c.Log.Warn("directory has no file that the group has read", zap.Int("partitions", len(known)))
	}

	c.home, c.ours = home, slices.Sorted(slices.Values(slices.Concat(listed, both(known, c.ours))))
	if len(known) == 0 {
		// The group is new.
		return names, nil
	}

	if c.from == filestream.Latest() {
		switch err := c.beginNewFiles(ctx, seen, without(names, known)); {
		case errors.Is(err, tenure.ErrCheckpointConflict), errors.Is(err, groups.ErrOwned):
			// Another member won the race. The next call sees its result.
			return known, nil
		case err != nil:
			return nil, fmt.Errorf("checkpoint the start of new files: %w", err)
		}
	}

	// A group without partitions would look new, and --from would apply to the next file.
	if len(names) == 0 {
		names = missing[:1]
		missing = missing[1:]
	}

	unused := findUnused(seen, missing)
	err = c.rewrite(ctx, seen, both(unused, c.ours), tenure.Position{}) // deletes the checkpoints
	if err == nil {
		err = c.records.RemovePartitions(ctx, c.group, unused)
	}

	if err != nil {
		c.Log.Debug("partitions of missing files not removed (will retry)", zap.Error(err))
	}

	missing = without(missing, unused)
	return slices.Concat(names, missing[min(len(missing), maxMissing):]), nil
}

// findUnused returns the unowned partitions whose files are missing on every member. On a network file system, some
// machines see a new file much later than others.
func findUnused(seen *groups.Snapshot, missing []string) []string {
	unused := lists.Filter(missing, func(id string) bool { return seen.Ownerships[id].OwnerID == "" })
	for _, member := range seen.Members {
		unused = both(unused, member.Lacks)
	}

	return unused
}

// beginNewFiles checkpoints new files at their first line before any member can own them, because "--from latest"
// applies only to files that predate the group.
func (c *filesConsumer) beginNewFiles(ctx context.Context, seen *groups.Snapshot, names []string) error {
	if len(names) == 0 {
		return nil
	}

	checkpoints, err := c.Store.ListCheckpoints(ctx, c.group)
	if err != nil {
		return err
	}

	begun := lists.Map(checkpoints, func(at tenure.Checkpoint) string { return at.PartitionID })
	slices.Sort(begun)
	return c.rewrite(ctx, seen, without(names, begun), positionBefore(filestream.Place{}))
}

// rewrite sets the checkpoints of the named partitions, or deletes them if at is zero.
func (c *filesConsumer) rewrite(
	ctx context.Context, seen *groups.Snapshot, names []string, at tenure.Position,
) error {
	return c.records.RewriteCheckpoints(ctx, seen, lists.Map(names, func(name string) tenure.Checkpoint {
		return tenure.Checkpoint{Group: c.group, PartitionID: name, OwnerID: c.OwnerID, Position: at}
	}), nil)
}

// both returns the names that are also in others, which must be sorted.
func both(names, others []string) []string { return without(names, without(names, others)) }

// without returns the names that are not in others, which must be sorted.
func without(names, others []string) []string {
	return lists.Filter(names, func(name string) bool {
		_, found := slices.BinarySearch(others, name)
		return !found
	})
}

// handle prints a file's lines until its partition drains.
func (c *filesConsumer) handle(ctx context.Context, owned *balancer.Partition) error {
	start := c.from
	stored := filestream.Place{}.String()
	if checkpoint := owned.Position(); !checkpoint.IsZero() {
		var err error
		if start, err = placeOf(checkpoint); err != nil {
			return fmt.Errorf("%w; delete it with: tenure checkpoint delete '%s' '%s'", err, c.group, owned.ID())
		}

		stored = start.String()
	}

	follower, err := c.Follow(ctx, owned.ID(), start)
	if err == nil {
		defer follower.Close()

		if begin := follower.Place(); begin.String() != stored {
			// Otherwise the next owner would have to find the start again. With --from latest, it would miss lines.
			err = owned.Checkpoint(positionBefore(begin))
		}

		if err == nil {
			err = c.newPrinter(owned, follower).run(owned.Owned(), ctx)
		}
	}

	// The command is shutting down and will report the error.
	if errors.Is(err, errOutput) {
		<-ctx.Done()
		return nil
	}

	if owned.Owned().Err() != nil {
		return context.Cause(owned.Owned())
	}

	return err
}

// Group implements [Stream].
func (f *Files) Group() tenure.Group { return f.group }

// Check does nothing, because [OpenFiles] has already validated the directory.
func (*Files) Check(context.Context) error { return nil }

// PositionBefore returns the end of a partition. It fails unless at is zero, because lines have no timestamps.
func (f *Files) PositionBefore(ctx context.Context, partition string, at time.Time) (tenure.Position, error) {
	if !at.IsZero() {
		return tenure.Position{}, problem.Misuse("lines of files have no time",
			"Give --to as earliest, latest or sequence:N, which counts lines from 0.")
	}

	end, err := f.End(ctx, partition)
	return positionBefore(end), err
}

// Lag implements [Stream].
func (f *Files) Lag(ctx context.Context, partition string, after tenure.Position, _ []seqset.Range) (int64, error) {
	var start filestream.Place
	if !after.IsZero() {
		var err error
		if start, err = placeOf(after); err != nil {
			return 0, err
		}
	}

	return f.Folder.Lag(ctx, partition, start)
}

// Complete returns the checkpoint unchanged, because file checkpoints need no offset.
func (*Files) Complete(_ context.Context, c tenure.Checkpoint) (tenure.Checkpoint, error) {
	return c, nil
}

// Generation returns "". The hash in a checkpoint's offset identifies the file instead.
func (*Files) Generation() string { return "" }

// Close does nothing.
func (*Files) Close(context.Context) error { return nil }

// placeAt converts a start position to a place in a file. It rejects times, because lines have no timestamps.
func placeAt(start azeventhubs.StartPosition) (filestream.Place, error) {
	switch {
	case start.EnqueuedTime != nil:
		return filestream.Place{}, errors.New("lines of files have no time; use earliest, latest, offset:N or sequence:N")
	case start.Latest != nil:
		return filestream.Latest(), nil
	case start.SequenceNumber != nil:
		return filestream.AtLine(*start.SequenceNumber), nil
	case start.Offset != nil:
		return filestream.Parse(filestream.Unknown, *start.Offset)
	}

	return filestream.Place{}, nil
}

// placeOf returns the place after the last line that a checkpoint covers.
func placeOf(checkpoint tenure.Position) (filestream.Place, error) {
	line := int64(filestream.Unknown)
	if checkpoint.HasSequenceNumber() {
		line = checkpoint.SequenceNumber() + 1
	}

	if checkpoint.Offset() == "" {
		return filestream.AtLine(line), nil
	}

	place, err := filestream.Parse(line, checkpoint.Offset())
	if err != nil {
		return place, fmt.Errorf("the checkpoint is not one of a file: %w", err)
	}

	return place, nil
}

// positionBefore returns the position of a checkpoint that covers all lines before a place.
func positionBefore(place filestream.Place) tenure.Position {
	return tenure.At(place.Line - 1).WithOffset(place.String())
}
