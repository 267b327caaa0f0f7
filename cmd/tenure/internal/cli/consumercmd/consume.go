package consumercmd

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/consume"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/internal/defaults"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/shell"
)

const consumeHelp = `Print the events of a stream, one JSON object per line. All processes with the same stream, group
and etcd share the partitions. When a process joins or leaves, partitions move without repeating any
event, if the reader of the output keeps up (see Shutdown). If a process is killed, the others claim
its partitions within --ttl and resume from its last checkpoints. This command consumes events. To
only inspect them, use "tenure peek".

Other programs: The command refuses to join a group that other programs consume from, such as Go
programs, "tenure run" or Event Hubs SDK clients, even while they are stopped. It exits if one joins
later. It also refuses a group that has only imported checkpoints, which may be theirs.
--share-group allows all that. The command does not disconnect event hub readers outside its group
unless you add --exclusive.

` + consume.HubHelp + `
If Event Hubs rejects the key, the command rereads the connection string file. A process that cannot
reach the event hub for 30 s loses its partitions, if at least half of the processes can.

` + consume.FilesHelp + `

Output: Each line contains partition, sequence_number, offset, and body (body_base64 if the body is
not valid UTF-8). For files, partition is the file name, sequence_number is the line number starting
at 0, and offset is the byte position after the line. Event Hubs events also include enqueued_time,
key (the partition key), message_id, correlation_id, content_type, properties and system_properties
where set, and body_value if the body is not bytes. Times are in RFC 3339 format. Binary values are
written as {"base64":"..."}.

Checkpoints: An event is checkpointed only after it has been written to standard output. If that is
a file, the command syncs it first. On Linux, if it is a pipe, the command waits until the reader
has read the event. After a crash, the next owner may repeat events, but it skips none. If the
reader of the pipe exits, the command exits too. Everything that the reader has read counts as
handled, and programs such as jq read ahead. To handle events one at a time, read them with
"while read -r event", or run workers with "tenure run".

Start: A partition with a checkpoint resumes after it. Other partitions start at --from. With
offset:N or sequence:N, the first event is the one with that offset or sequence number. "latest" is
the end of the partition at the time the command first reads it. Files always start at their first
line. To skip lines, use "tenure checkpoint reset".

End: With --exit-at-end, the command exits once the group's checkpoints cover all events that the
stream had at its start, and may print later ones too. Only then is its status 0. After a signal,
it is 130. It waits for partitions that are paused, failing or deleted, and for etcd and Event Hubs,
so use "timeout" in a script. If only standard error is a terminal, it shows its progress there. A
last line without a newline is left for a later run. The command then fails, or only warns if that
file was written during the run. If a file has shrunk or was replaced since the last run, the
command pauses it, and fails before it prints anything. To keep the group from paging between runs,
use "tenure group stuck-after".

Shutdown: On the first SIGINT, SIGTERM or other stop signal, the command prints and checkpoints its
current events and releases its partitions. A second signal makes it exit immediately. With
--owner-id and --grace, a process that restarts in time gets its partitions back. Events are printed
in batches, one for each partition. If the reader needs longer than --drain-timeout for those, they
are printed again by the next owner, and the command exits with status 1.`

const consumeExamples = `  # Print the events of the event hub orders. All processes that run this share them
  export EVENTHUB_CONNECTION_STRING='Endpoint=sb://...'
  tenure consume --endpoints localhost:2379 --group orders/billing

  # The same with a development etcd
  tenure consume --dev --group orders/billing

  # Save the events that have arrived since the last run, and exit
  tenure consume --dev --group orders/billing --exit-at-end >> orders.jsonl

  # Without an event hub: print the lines of four files.
  # Run the last command in a second terminal too, then stop one of them with Ctrl-C
  mkdir -p orders
  for i in 1 2 3 4; do echo "first of $i" >> orders/$i; done
  tenure consume --dev --source files:./orders --group orders/billing

  # Append events in a third terminal
  while sleep 1; do for i in 1 2 3 4; do date >> orders/$i; done; done`

// Consume returns the command "tenure consume".
func Consume(a *cli.App) *cobra.Command {
	var f consumeFlags
	command := &cobra.Command{
		Use:     "consume",
		Short:   "Consume an event hub or files, and print the events",
		Long:    consumeHelp,
		Example: consumeExamples,

		PersistentPreRunE: a.StartAs(cli.Startup{Serves: true, HasOutput: true, Variables: deploymentFlags()}),
		RunE: func(command *cobra.Command, _ []string) error {
			if err := f.check(command.Flags().Changed); err != nil {
				return err
			}

			if f.exitAtEnd {
				return consumeToEnd(command.Context(), a, f)
			}

			return runConsume(command.Context(), a, f, nil)
		},
	}

	f.define(command.Flags(), a.Lookup)
	return command
}

func runConsume(ctx context.Context, a *cli.App, f consumeFlags, onRemaining func(partitions int, events int64)) error {
	stream, err := f.source.Open(consume.Request{
		Group: f.group, OwnerID: f.owner(), From: f.position, Lookup: a.Lookup.Get, Log: a.Log,
	})
	if err != nil {
		return err
	}
	defer cli.CloseStream(stream)

	bufferBytes := int64(f.buffer) << 20
	tuneGC(a, bufferBytes)

	statusServer, err := a.ServeStatus(f.StatusFlags)
	if err != nil {
		return err
	}
	defer statusServer.Close()

	etcd, err := openStore(ctx, a, f.LeaseTTL)
	if errors.Is(err, cli.ErrStopped) {
		// A signal is the normal end of this command.
		return nil
	}

	if err != nil {
		return err
	}

	var onResume func(tenure.Group, int)
	if f.hasFrom {
		onResume = func(group tenure.Group, checkpoints int) { logUnusedFrom(a, group, checkpoints) }
	}

	f.consumer.Options = f.options(a.Log)
	f.consumer.BufferBytes = bufferBytes
	err = stream.Consume(ctx, consume.Config{
		Options:         f.consumer,
		SkipUndecodable: f.skipUndecodable,
		Store:           etcd.store,
		ShareGroup:      f.shareGroup,
		Exclusive:       f.exclusive,
		ExitAtEnd:       f.exitAtEnd,
		OnRemaining:     onRemaining,
		OnResume:        onResume,
		OnMember: func(member consume.Runner) {
			statusServer.SetSource(memberStatus(member))
		},
		Output: a.Stdout,
		Log:    a.Log,
	})

	return explainMember(etcd.finish(ctx, err))
}

// logUnusedFrom tells a user who wants to replay events that --from does not do that.
func logUnusedFrom(a *cli.App, group tenure.Group, checkpoints int) {
	reset := shell.Command("tenure checkpoint reset", group.String()).With("--all", "--to", "POSITION", "--force")

	a.Log.Log(noticeLevel(a), "--from has no effect on partitions that have checkpoints",
		zap.Int("partitions", checkpoints), zap.String("remedy", "to replay or skip events: "+reset.String()))
}

// tuneGC makes garbage collection less frequent while the heap is small. Nearly all garbage is events that were just
// printed, and with the default settings collecting them takes a fifth of the CPU time. Setting GOGC or GOMEMLIMIT
// disables the tuning.
func tuneGC(a *cli.App, buffer int64) {
	_, hasPercent := a.Lookup("GOGC")
	_, hasLimit := a.Lookup("GOMEMLIMIT")
	if !hasPercent && !hasLimit {
		debug.SetGCPercent(400)
		debug.SetMemoryLimit(2*buffer + 128<<20)
	}
}

// explainMember adds advice to the error if another process uses the same owner ID, or the group is of the other kind.
func explainMember(err error) error {
	if wrong, ok := errors.AsType[*groups.KindError](err); ok {
		return problem.MisuseWith(wrong.Conflict(), advice.Run(
			"Use another --group. If this one is no longer needed, stop its members and delete it:",
			"tenure group delete", wrong.Group.String()))
	}

	inUse, ok := errors.AsType[*groups.OwnerInUseError](err)
	if !ok {
		return err
	}

	where := ""
	if other := inUse.Member; other.Host != "" {
		where = fmt.Sprintf(" as process %d on %s", other.ProcessID, other.Host)
	}

	return problem.Misuse(fmt.Sprintf("--owner-id %q is in use by a process of this group, which started at %s%s",
		inUse.Member.OwnerID, inUse.Member.StartedAt.Format(time.RFC3339), where),
		"Give each process its own --owner-id, or omit it for a random one.")
}

// consumeFlags are the flags of "tenure consume".
type consumeFlags struct {
	memberFlags

	source   consume.Flags
	from     string
	hasFrom  bool
	position azeventhubs.StartPosition
	consumer consumer.Options
	buffer   int // MiB

	skipUndecodable, shareGroup, exclusive, exitAtEnd bool
}

func (f *consumeFlags) define(flags *pflag.FlagSet, lookup cli.LookupEnv) {
	f.source.Define(flags, "eventhubs", "the stream")
	f.memberFlags.define(flags, lookup, defaults.DrainTimeout,
		"time to print and checkpoint the current events of a partition that moves")
	flags.StringVar(&f.from, "from", "earliest",
		"where partitions without a checkpoint start: earliest, latest, offset:N, sequence:N or a time (RFC 3339)")
	flags.BoolVar(&f.exitAtEnd, "exit-at-end", false,
		"exit once the group has consumed all events that the stream has at the start")
	flags.IntVar(&f.consumer.CheckpointCount, "checkpoint-count", defaults.CheckpointCount,
		"checkpoint a partition after this many events")
	flags.DurationVar(&f.CheckpointInterval, "checkpoint-interval", 5*time.Second,
		"checkpoint a partition at most this long after an event")
	flags.IntVar(&f.buffer, "buffer", 64,
		"memory for events waiting to be printed, in `MiB`, plus 1 MiB per partition")
	flags.BoolVar(&f.skipUndecodable, "skip-undecodable", false,
		"skip events that cannot be decoded; \"tenure event list\" shows them")
	flags.BoolVar(&f.shareGroup, "share-group", false,
		"share the group with other programs; they never receive the events that this command prints")
	flags.BoolVar(&f.exclusive, "exclusive", false,
		"use an owner level to disconnect and lock out other readers of the consumer group; set it on all processes")
	flags.StringVar((*string)(&f.BalanceBy), "balance-by", string(balancer.ByLoad),
		"balance partitions by load (incoming events) or by count; must be the same for all processes")
}

// check returns an error with all mistakes in the flags.
func (f *consumeFlags) check(given func(flag string) bool) error {
	p := &cli.Problems{Given: given}
	f.memberFlags.check(p)

	var err error
	f.hasFrom = given("from")
	f.position, err = consume.ParsePosition(f.from)
	p.Wantf(err == nil, "--from: %w", err)
	p.Wantf(err != nil || f.position.Earliest != nil || f.source.IsHub(),
		"--from %s is only for --source eventhubs; files start at their first line", f.from)
	p.Wantf(f.BalanceBy == balancer.ByLoad || f.BalanceBy == balancer.ByCount,
		"--balance-by must be load or count, not %q", f.BalanceBy)
	p.Wantf(!f.exclusive || f.source.IsHub(), "--exclusive is only for --source eventhubs")
	p.Wantf(f.buffer > 0, "--buffer must be at least 1, not %d", f.buffer)

	count := f.consumer.CheckpointCount
	interval := f.CheckpointInterval
	p.Wantf(count > 0, "--checkpoint-count must be at least 1, not %d", count)
	p.Wantf(interval > 0, "--checkpoint-interval must be above 0, not %v", interval)

	return p.Err()
}
