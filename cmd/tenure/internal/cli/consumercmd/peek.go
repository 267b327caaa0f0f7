package consumercmd

import (
	"context"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/consume"
	"github.com/tenure-go/tenure/internal/identity"
)

const peekHelp = `Print events from an event hub or from files without consuming them, one JSON object per line, in
the format of "tenure consume". The command needs no etcd, joins no group, writes no checkpoint, and
disconnects no reader. It cannot read other streams, such as Kafka's: use their own tools.

It prints the partitions one after another, each up to its current end, and exits. With --follow, it
reads all partitions concurrently and waits for new events until you press Ctrl-C.

Start: --from applies to each partition. With offset:N or sequence:N, the first event is the one
with that offset or sequence number. --from latest prints only new events, so it implies --follow.

` + consume.HubHelp + `

Consumer group: Event Hubs rejects the command in a consumer group that has an exclusive reader,
such as a Go program that uses Tenure or an SDK processor. Use a separate consumer group for
peeking. That is best in any case, because a consumer group allows only five readers per partition.
If the connection string has an EntityPath, --group defaults to that event hub and $Default.

Files: With --source files:DIR, each file in the directory is a partition, and each complete line is
an event. A last line without a newline is omitted with a warning, or awaited with --follow. Files
need no --group. --from takes earliest, latest or sequence:N, where N is a line number, starting
at 0.`

const peekExamples = `  # Print the last 10 events of each partition of the event hub orders
  export EVENTHUB_CONNECTION_STRING='Endpoint=sb://...'
  tenure peek --group orders/support --last 10

  # Watch the bodies of new events
  tenure peek --group orders/support --from latest | jq -r .body

  # Print event 812 of partition 7
  tenure peek --group orders/support --partition 7 --from sequence:812 --count 1

  # Print the lines of a directory's files, and wait for more
  tenure peek --source files:./orders --follow`

// Peek returns the command "tenure peek".
func Peek(a *cli.App) *cobra.Command {
	var f peekFlags
	command := &cobra.Command{
		Use: "peek", Short: "Print events without consuming them", Long: peekHelp, Example: peekExamples,
		SuggestFor: []string{"tail", "cat", "look"},
		RunE: func(command *cobra.Command, _ []string) error {
			if err := f.check(command.Flags().Changed); err != nil {
				return err
			}

			return runPeek(command.Context(), a, f)
		},
	}

	f.define(command.Flags())
	return command
}

func runPeek(ctx context.Context, a *cli.App, f peekFlags) error {
	stream, err := f.source.Open(consume.Request{
		Group: f.group, OwnerID: identity.NewOwnerID(), From: f.position, Lookup: a.Lookup.Get, Log: a.Log,
	})
	if err != nil {
		return err
	}
	defer cli.CloseStream(stream)

	err = stream.Peek(ctx, a.Stdout, f.window)
	if f.window.Follow {
		return cli.UnlessEnded(ctx, err)
	}

	return cli.Stopped(ctx, err)
}

// peekFlags are the flags of "tenure peek".
type peekFlags struct {
	source consume.Flags
	window consume.Window

	groupText, from string
	group           tenure.Group
	position        azeventhubs.StartPosition
}

func (f *peekFlags) define(flags *pflag.FlagSet) {
	f.source.Define(flags, "eventhubs", "the stream")
	flags.StringVar(&f.groupText, "group", "",
		"`hub/group`, the event hub and the consumer group to read through, or namespace/hub/group")
	flags.Var(&cli.ListValue{All: &f.window.Partitions}, "partition",
		"print only these `partitions`, separated by commas (default: all)")
	flags.StringVar(&f.from, "from", "earliest",
		"where each partition starts: earliest, latest, offset:N, sequence:N or a time (RFC 3339)")
	flags.Int64Var(&f.window.Last, "last", 0, "start at the last `N` events of each partition")
	flags.Int64VarP(&f.window.Count, "count", "n", 0, "exit after `N` events in total")
	flags.BoolVarP(&f.window.Follow, "follow", "f", false, "wait for new events")
}

// check returns an error with all mistakes in the flags.
func (f *peekFlags) check(given func(flag string) bool) error {
	p := &cli.Problems{Given: given}
	var err error
	if given("group") {
		f.group, err = cli.ParseGroup(f.groupText)
		p.Wantf(err == nil, "--group must be hub/group or namespace/hub/group, such as orders/support, not %q%s",
			f.groupText, cli.ShellExpansionHint(f.groupText))
	}

	f.position, err = consume.ParsePosition(f.from)
	p.Wantf(err == nil, "--from: %w", err)
	p.Wantf(!given("from") || !given("last"), "--from and --last are mutually exclusive")
	p.Wantf(f.window.Last > 0 || !given("last"), "--last must be at least 1, not %d", f.window.Last)
	p.Wantf(f.window.Count > 0 || !given("count"), "--count must be at least 1, not %d", f.window.Count)
	p.Wantf(len(f.window.Partitions) > 0 || !given("partition"), "--partition must not be empty; omit it for all")
	f.window.Follow = f.window.Follow || f.position.Latest != nil
	return p.Err()
}
