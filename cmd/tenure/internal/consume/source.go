package consume

import (
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/spf13/pflag"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/hubconn"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

// Request describes the stream to open and its reader.
type Request struct {
	// Group may be zero for [Stream.Peek], if the stream does not need it.
	Group tenure.Group

	// OwnerID names the reader that will call [Stream.Consume] or [Stream.Peek]. It is empty if a command only asks for
	// positions.
	OwnerID string

	// From is where [Stream.Peek] starts, and where the partitions of an event hub start without a checkpoint.
	From azeventhubs.StartPosition

	// Owners holds, by partition, the owners that the stream may disconnect to find a position.
	Owners map[string]tenure.Ownership

	Lookup func(variable string) string // returns the value of an environment variable
	Log    *zap.Logger
}

// Stream is a group's event stream. To add a source, implement Stream and extend [Flags.Open].
type Stream interface {
	// Check connects to the stream, to find problems before any work begins.
	Check(ctx context.Context) error

	// Consume joins the group and prints events until ctx is canceled. Then it checkpoints the printed events, releases
	// its partitions and returns nil. It returns early with an error if the output or the member fails.
	Consume(ctx context.Context, config Config) error

	// Peek prints events without joining the group. It writes nothing else, and disconnects no reader.
	Peek(ctx context.Context, to io.Writer, w Window) error

	// Lag returns the number of a partition's events after a position, which may be zero, without the processed ranges.
	Lag(ctx context.Context, partition string, after tenure.Position, processed []seqset.Range) (int64, error)

	// Retention returns which events the partitions had at their last calls of Lag. It is empty if events never expire.
	Retention(ctx context.Context, partitions []string) map[string]inspect.Retention

	// PositionBefore returns the position of a partition's last event before a time, or of its last event if the time
	// is zero. With a checkpoint there, a member resumes with the first event at or after the time.
	PositionBefore(ctx context.Context, partition string, at time.Time) (tenure.Position, error)

	// Complete fills in the parts of a checkpoint's position that the stream can look up.
	Complete(ctx context.Context, checkpoint tenure.Checkpoint) (tenure.Checkpoint, error)

	// Contradicts reports whether a checkpoint's number and offset, which it must both have, name different events. It
	// returns false if the stream cannot tell, as when both events have expired, or the stream was recreated.
	Contradicts(ctx context.Context, checkpoint tenure.Checkpoint) (bool, error)

	Close(ctx context.Context) error
}

// Flags select a stream.
type Flags struct{ source, connectionStringFile string }

// Define defines the flags. value is the default of --source.
func (f *Flags) Define(flags *pflag.FlagSet, value, purpose string) {
	hubconn.DefineFlag(flags, &f.connectionStringFile)
	flags.StringVar(&f.source, "source", value, purpose+": eventhubs or files:DIR")
}

// Given reports whether --source is set.
func (f *Flags) Given() bool { return f.source != "" }

// IsHub reports whether --source selects Event Hubs.
func (f *Flags) IsHub() bool { return f.source == "eventhubs" }

// Open opens the stream that --source selects, without connecting to it.
//
//nolint:ireturn // The type depends on the source.
func (f *Flags) Open(r Request) (Stream, error) {
	dir, isFolder := strings.CutPrefix(f.source, "files:")
	switch {
	case f.IsHub():
		return openHub(f.connectionStringFile, r)
	case !isFolder:
		return nil, problem.Misuse(fmt.Sprintf("--source must be eventhubs or files:DIR, not %q", f.source),
			"The command cannot read other streams. Use their own tools.")
	case f.connectionStringFile != "":
		return nil, problem.Misuse("--connection-string-file is only for --source eventhubs", "")
	}

	return OpenFiles(dir, r)
}
