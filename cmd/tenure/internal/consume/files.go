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

	// maxMissing limits how many partitions with missing files a member reports as lacking at a time, because its member
	// record lists them until they are removed.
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

	return &Files{Folder: folder, group: r.Group, start: r.From, from: from, log: r.Log}, nil
}

// Consume implements [Stream].
func (f *Files) Consume(ctx context.Context, config Config) error {
	return config.guarded(ctx, f.group, func(ctx context.Context, g *guard) error {
		return f.printLines(ctx, config, g.mirror)
	})
}

func (f *Files) printLines(ctx context.Context, config Config, mirror *groups.Mirror) error {
	c := &filesConsumer{config: config, files: f, records: groups.New(config.Store.Session()), mirror: mirror}
	c.config.SourceInterval = sourceInterval
	c.config.Driver = config.newDriver()
	c.config.Lag = func(ctx context.Context, partition string, after tenure.Position) (int64, error) {
		lag, err := f.Lag(ctx, partition, after, nil)
		if errors.Is(err, fs.ErrNotExist) {
			// The file was deleted, and the partition is about to be removed.
			return 0, nil
		}

		return lag, err
	}

	return c.config.consume(ctx, func(out *output) (Runner, error) {
		c.out = out
		return balancer.New(c.records.Client, f.group, c.source, c.handle, &c.config.Options.Options)
	})
}

// filesConsumer is the state of one [Files.Consume] call.
type filesConsumer struct {
	config Config
	files  *Files
	out    *output

	records *groups.Store
	mirror  *groups.Mirror

	// Only source uses these. The balancer never calls it concurrently.
	home fs.FileInfo // the directory when it was last listed
	ours []string    // partitions whose file is or was in that directory
}

// source returns the partitions whose files this member can read. It removes the others from the group, in two steps:
// each member omits a missing file here, so that its member record lists the partition as lacking, and once all
// members lack it and none owns it, one of them removes it.
func (c *filesConsumer) source(ctx context.Context) ([]string, error) {
	// Take the snapshot first. If another member added a new file to the group between our listing and the snapshot, the
	// file would look deleted.
	seen := c.mirror.Snapshot()
	known := seen.Controls.Partitions

	listed, home, err := c.files.Partitions()
	if err != nil {
		return nil, fmt.Errorf("list the files: %w", err)
	}

	// A deleted file is not missing while it is open, so that its owner can read it to its end.
	reading := c.files.Reading()
	names := slices.Concat(listed, reading)
	missing := without(without(known, listed), reading)
	c.noteListing(home, listed, known, missing)

	if len(known) == 0 {
		// The group is new.
		return names, nil
	}

	if c.files.from == filestream.Latest() {
		switch err := c.beginNewFiles(ctx, seen, without(names, known)); {
		case errors.Is(err, tenure.ErrCheckpointConflict), errors.Is(err, groups.ErrOwned):
			// Another member won the race. The next call sees its result.
			return known, nil
		case err != nil:
			return nil, fmt.Errorf("checkpoint the start of new files: %w", err)
		}
	}

	// If all files are deleted, keep one partition. A group without any would look new, and --from latest would skip the
	// first lines of the next file.
	if len(names) == 0 {
		names = missing[:1]
		missing = missing[1:]
	}

	unused := findUnused(seen, missing)
	if err := c.remove(ctx, seen, unused); err != nil {
		c.config.Log.Debug("partitions of missing files not removed (will retry)", zap.Error(err))
	}

	// Missing files beyond maxMissing are still returned, until it is their turn.
	missing = without(missing, unused)

	return slices.Concat(names, missing[min(len(missing), maxMissing):]), nil
}

// noteListing updates home and ours, which decide whose checkpoints may be deleted. When a file system is unmounted,
// its path resolves to another directory, and all files seem deleted. If we deleted their checkpoints, they would be
// printed again when they reappear. So a checkpoint is deleted only if its file was in the current directory.
func (c *filesConsumer) noteListing(home fs.FileInfo, listed, known, missing []string) {
	switch {
	case os.SameFile(home, c.home):
		// The directory is the same.
	case c.home != nil:
		// A file system was mounted or unmounted.
		c.ours = nil
	case len(missing) < len(known):
		// The process has just started, and the directory has some of the group's files. So it is the right one, and the
		// missing files were deleted earlier.
		c.ours = known
	case len(known) > 0:
		// The process has just started, and this may be the wrong directory.
		c.config.Log.Warn("directory has no file that the group has read", zap.Int("partitions", len(known)))
	}

	c.home = home
	c.ours = slices.Sorted(slices.Values(slices.Concat(listed, both(known, c.ours))))
}

// remove removes partitions from the group, after deleting the checkpoints of those that were in this directory.
func (c *filesConsumer) remove(ctx context.Context, seen *groups.Snapshot, names []string) error {
	if err := c.rewrite(ctx, seen, both(names, c.ours), tenure.Position{}); err != nil {
		return err
	}

	return c.records.RemovePartitions(ctx, c.files.group, names)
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

	checkpoints, err := c.config.Store.ListCheckpoints(ctx, c.files.group)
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
		return tenure.Checkpoint{Group: c.files.group, PartitionID: name, OwnerID: c.config.OwnerID, Position: at}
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
	start := c.files.from
	stored := filestream.Place{}.String()
	if checkpoint := owned.Position(); !checkpoint.IsZero() {
		var err error
		if start, err = placeOf(checkpoint); err != nil {
			return fmt.Errorf("%w; delete it with: tenure checkpoint delete '%s' '%s'",
				err, c.files.group, owned.ID())
		}

		stored = start.String()
	}

	follower, err := c.files.Follow(ctx, owned.ID(), start)
	if err == nil {
		defer follower.Close()

		// Store the start unless the checkpoint already names it exactly. With --from latest, if the partition moved before
		// its first checkpoint, the next owner would start at a later end of the file, and skip lines.
		if begin := follower.Place(); begin.String() != stored {
			err = owned.Checkpoint(positionBefore(begin))
		}

		if err == nil {
			err = c.newPrinter(owned, follower).run(owned.Owned(), ctx)
		}
	}

	// A failed output stops the member, and the command reports the error. It is no failure of this partition.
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
