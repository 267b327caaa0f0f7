package consumercmd

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/cmd/tenure/internal/status"
	"github.com/tenure-go/tenure/cmd/tenure/internal/supervise"
	"github.com/tenure-go/tenure/consumer/job"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/internal/connlimit"
	"github.com/tenure-go/tenure/internal/defaults"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/identity"
)

const runHelp = `Run one instance of a program, called a worker, for each partition that this process owns. All
"tenure run" processes with the same --group and etcd share the partitions, on this machine and on
others. If a machine dies, the others start its workers. With --partitions 1, a single machine runs
the program and, unlike with "etcdctl lock", the program is stopped when the lease is lost.

A worker can be any program. It reads its partition and checkpoint from its environment:

    TENURE_WORKER_PARTITION        the ID of the partition
    TENURE_WORKER_SEQUENCE_NUMBER  the checkpoint's sequence number; unset if it has none, or is before
                                   the first event
    TENURE_WORKER_OFFSET           the checkpoint's offset; unset if it has none
    TENURE_WORKER_GROUP            the group, such as local/orders/billing
    TENURE_WORKER_OWNER_ID         the --owner-id of this process
    TENURE_WORKER_FENCE            a number that increases with each worker of the partition

To store a checkpoint, a worker writes a line such as {"sequence_number":7} or {"offset":"1234"} to
file descriptor 3. It can read the outcome from descriptor 4: durable, accepted, rejected, unknown or
invalid, and the line number. Workers that need no checkpoints can ignore both. See
docs/worker-protocol.md for details and for example workers in shell, Python and Node.

Output: A checkpoint is stored, and a part of a job is done, only after the lines that the worker
wrote before it to standard output are printed, and synced if that is a file. If they cannot be
written, or are not read within --drain-timeout of a stop signal, the command fails.

Moves: The worker receives SIGTERM, and then SIGKILL if it has not exited within --drain-timeout.
Only then does the partition's next worker start.

Failures: A worker that exits without having received SIGTERM has failed. It is restarted after 1 s,
2 s, and so on up to 1 min, and its partition stays with this process. By default, a hung worker
keeps running. --stall-limit restarts workers that have not stored a checkpoint for that long. Set
it higher than the time that an event can take, and have idle workers report their position again
periodically.

Checks: Without a check, a broken machine keeps its partitions, and can fail the parts of a job.
--check runs a program every 10 s, such as --check 'pg_isready -h db'. The value is split at spaces,
and no shell interprets it. The check fails if the program exits with a status other than 0, or runs
for 5 s. After 30 s of failures the partitions move, if at least half of the processes are healthy.

Jobs: With --on-exit finish, the partitions are the parts of a job. When a worker exits with status
0, its part is done, with the exception below. With any other status, the worker is restarted.
After --max-attempts starts without a new checkpoint, counted over all processes and including
crashes, its part has failed, and the other parts continue. A worker that knows better writes
{"failed":"permanent"} to descriptor 3 before it exits, and its part fails immediately. After
{"failed":"transient"} the attempt does not count, and "retry_after":60 delays the next one. Each
process runs one worker per CPU at a time, or --capacity workers. All processes exit when no part is
left: with status 0 if all parts are done, and otherwise with status 5 and a list of the failed
parts. A later process exits in the same way, and retries those parts only with --retry-failed. If you
stop a process, it exits with status 130 if parts remain once its workers have exited, or with 0 or 5
if they finished the last parts. A job has all parts that any process has ever listed in its group,
so give each job its own --group. Once it has progress, it refuses another number of --partitions.

Parts start in the order of their IDs as text, so --partitions gives 0, 1, 10, 11, ... 2. To choose
the order, pad the numbers (--partition-ids "$(seq -s, -w 1 100)"), or put a fixed rank first
(--partition-ids 1:may,2:april). From a part's fourth failure in a row, another one takes its place
while it waits. A process sets aside at most 4 times --capacity such parts, which limits what an
outage can fail.

After a stop signal to all processes, which systemd sends by default, status 0 does not count: the
worker may have stopped midway, so its part is repeated without using an attempt.

Moves and shutdowns do not interrupt a job's worker. It receives no SIGTERM, and the command waits
up to --drain-timeout for it. After that it is killed and its part is repeated. If parts take
longer, use --interruptible: workers then receive SIGTERM, report their position and exit. Such a
worker's part is done only if it has written {"done":true} to descriptor 3, regardless of its exit
status.

Shutdown: On the first SIGINT, SIGTERM or other stop signal, such as the SIGQUIT that some images
use, the command drains its partitions as for a move and releases them. A second signal terminates
the command and its workers immediately. Ctrl-C does not reach the workers, because each runs in its
own process group. Under systemd, set KillMode=mixed, or systemd itself interrupts the workers.

Workers are killed before the lease expires. A small helper process, tenure-guard, kills the process
groups of all workers when the lease can no longer be trusted, even if this process was killed or
paused. This does not cover a worker that leaves its process group, or a pause of the whole machine.`

const runExamples = `  # Run a worker for each of 16 partitions. Run the same in other terminals to share them
  tenure run --dev --group orders/billing --partitions 16 -- ./worker

  # Name the partitions, own at most two of them, and use your own etcd
  tenure run --endpoints localhost:2379 --group orders/billing --partition-ids eu,us,asia \
    --capacity 2 -- ./worker

  # Give the partitions to other machines while this one cannot reach the database
  tenure run --dev --group orders/billing --partitions 16 --check ./ping-database -- ./worker

  # Run a job: distribute the parts among the processes, and exit when all parts are done
  tenure run --dev --group invoices/2026-05 --partition-ids eu,us,asia --on-exit finish \
    -- ./send-invoices

  # Count, and let the next worker of the partition continue from the last number
  tenure run --dev --group demo/count --partitions 4 -- sh -c '
    n=${TENURE_WORKER_SEQUENCE_NUMBER:-0}
    while sleep 1; do n=$((n + 1)); echo "I am at $n"; echo "{\"sequence_number\":$n}" >&3; done'`

// The values of --output.
const (
	outputPrefix = "prefix"
	outputRaw    = "raw" // cli.OutputJSON is the third value
)

// The values of --on-exit.
const (
	onExitRestart = "restart"
	onExitFinish  = "finish"
)

// maxPartitions is the highest value of --partitions. A partition list of this size still fits in one etcd record.
const maxPartitions = 100_000

// shellSyntax holds the characters that --check rejects. Users would expect a shell to interpret them, but many images
// have none, and the program of a shell's command line cannot be looked up in advance.
const shellSyntax = "\"'`\\$|&;<>\n"

// runFlags are the flags of "tenure run".
type runFlags struct {
	memberFlags
	partitionFlags

	output        string
	onExit        string
	checkCommand  string
	maxAttempts   int
	retryFailed   bool
	interruptible bool
}

// Run returns the command "tenure run".
func Run(a *cli.App) *cobra.Command {
	var f runFlags
	command := &cobra.Command{
		Use:     "run --group GROUP --partitions N [flags] -- PROGRAM [ARGUMENT...]",
		Short:   "Run a program for each partition, on several machines",
		Long:    runHelp,
		Example: runExamples,
		Args: func(command *cobra.Command, args []string) error {
			if len(args) > 0 && command.ArgsLenAtDash() != 0 {
				return problem.Misuse("write -- before the program",
					"Put the flags first, then --, and then the program with its arguments.")
			}

			return nil
		},
		RunE: func(command *cobra.Command, args []string) error {
			if err := f.check(command.Flags().Changed, args); err != nil {
				return err
			}

			return runWorkers(command.Context(), a, f, args)
		},
		DisableFlagsInUseLine: true,
		PersistentPreRunE:     a.StartAs(cli.Startup{Serves: true, HasOutput: true, Variables: deploymentFlags()}),
	}

	flags := command.Flags()
	f.definePartitions(flags)
	f.define(flags, a.Lookup, defaults.DrainTimeout,
		"time for a worker to exit when its partition moves or the command stops, before it receives SIGKILL")
	flags.StringVar(&f.onExit, "on-exit", onExitRestart,
		"when a worker exits with status 0: restart it, or finish its partition, as in a job")
	flags.IntVar(&f.maxAttempts, "max-attempts", 10,
		"--on-exit finish: a part fails permanently after this many attempts without a new checkpoint, in all processes")
	flags.BoolVar(&f.retryFailed, "retry-failed", false,
		"--on-exit finish: if the job has ended, retry the parts that have failed permanently")
	flags.BoolVar(&f.interruptible, "interruptible", false,
		`--on-exit finish: workers can stop midway, so send them SIGTERM instead of waiting; they write {"done":true} `+
			"to descriptor 3 when their part is done")

	flags.DurationVar(&f.StallLimit, "stall-limit", 0,
		"restart a worker that has not stored a checkpoint for this long (0: no limit)")
	flags.StringVar(&f.checkCommand, "check", "",
		"run this `program` with its arguments every 10 s; if it keeps failing, healthy processes take the partitions")
	flags.StringVar(&f.output, "output", "",
		"print each line of worker output prefixed with its partition (prefix), as a JSON object (json), or "+
			"unchanged (raw) (default: prefix, or json with --log-format json)")

	return command
}

// check returns an error with all mistakes in the flags and arguments.
func (f *runFlags) check(given func(flag string) bool, args []string) error {
	p := &cli.Problems{Given: given}
	f.memberFlags.check(p)
	f.checkPartitions(p)

	p.Wantf(f.onExit == onExitRestart || f.onExit == onExitFinish,
		"--on-exit must be restart or finish, not %q", f.onExit)
	p.Wantf(f.maxAttempts > 0, "--max-attempts must be at least 1, not %d", f.maxAttempts)
	if f.onExit == onExitRestart {
		p.Only("for --on-exit finish", "max-attempts", "retry-failed", "interruptible")
	}

	p.Wantf(slices.Contains([]string{"", outputPrefix, cli.OutputJSON, outputRaw}, f.output),
		"--output must be prefix, json or raw, not %q", f.output)
	p.Wantf(f.StallLimit >= 0, "--stall-limit must be above 0, or 0 for no limit, not %v", f.StallLimit)
	p.Wantf(len(strings.Fields(f.checkCommand)) > 0 || !given("check"),
		"--check must name a program, as in --check 'pg_isready -h db'; omit it for no check")

	// The value may contain a password, so only the character is quoted.
	if i := strings.IndexAny(f.checkCommand, shellSyntax); i >= 0 {
		p.Addf("--check must be a program and its arguments, separated by spaces, but contains %q; no shell "+
			"interprets it, so put the command in a script", f.checkCommand[i])
	}

	p.Wantf(len(args) > 0, "no program is given; put it last, as in -- ./worker")

	return p.Err()
}

// isJob reports whether the partitions are the parts of a job.
func (f *runFlags) isJob() bool { return f.onExit == onExitFinish }

// runWorkers runs a worker for each partition that this process owns, until ctx is canceled or the job has ended.
func runWorkers(ctx context.Context, a *cli.App, f runFlags, args []string) error {
	if f.isJob() && f.Capacity == 0 {
		f.Capacity = runtime.GOMAXPROCS(0)
	}

	// Report mistakes first, because waiting for etcd can take arbitrarily long.
	program, err := findProgram(args[0])
	if err != nil {
		return err
	}

	var checkProgram string
	checkArgs := strings.Fields(f.checkCommand)
	if len(checkArgs) > 0 {
		if checkProgram, err = findProgram(checkArgs[0]); err != nil {
			return fmt.Errorf("--check: %w", err)
		}
	}

	if err := f.checkOpenFiles(); err != nil {
		return err
	}

	// If the workers' output cannot be written, the command stops as it does on a signal, with that error as the cause.
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)

	statusServer, err := a.ServeStatus(f.StatusFlags)
	if err != nil {
		return err
	}
	defer statusServer.Close()

	// If this process is killed and restarted with the same owner ID, the new one takes over as soon as it finds this
	// lock released. Our workers could still be running then, so the guard shares the lock until they have exited.
	lock, err := identity.AcquireLock()
	if err != nil {
		a.Log.Debug("no liveness lock, a restart after a crash will wait for the lease", zap.Error(err))
	}
	defer lock.Release()

	etcd, err := openStore(ctx, a, f.LeaseTTL)
	if errors.Is(err, cli.ErrStopped) && !f.isJob() {
		// A signal is the normal end of this command, unless it leaves a job unfinished.
		return nil
	}

	if err != nil {
		return err
	}

	output := workerOutput(a, &f, stop)
	supervisor := supervise.New(supervise.Options{
		GuardPath:     guardPath(),
		GuardArgs:     []string{"tenure", cli.GuardName},
		Path:          program,
		Args:          args,
		CheckPath:     checkProgram,
		CheckArgs:     checkArgs,
		Group:         f.group,
		OwnerID:       f.owner(),
		Environment:   withoutDeployment(withoutPasswords(os.Environ())),
		Secrets:       a.Etcd.Secrets(),
		StopTimeout:   workerStopTimeout(etcd.store.Session().Keeper.TTL()),
		Finishes:      f.isJob(),
		Interruptible: f.interruptible,
		Lock:          lock.File(),
		Output:        output,
		Log:           a.Log.Named("worker"),
	})
	defer supervisor.Close()

	// After a signal, the reader of the output has as much time as the workers.
	draining, endDrain := context.WithCancel(context.WithoutCancel(ctx))
	defer endDrain()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(f.DrainTimeout, endDrain) })()

	memberErr := runMember(ctx, a, &f, etcd.store, lock, supervisor, statusServer)

	// Release the partitions before waiting for the output of workers that were killed, whose reader may be slow.
	err = etcd.finish(ctx, memberErr)
	outputErr := output.Flush(draining)
	output.Close()

	if outputErr != nil {
		return &problem.Error{What: "cannot write all output of the workers", Err: outputErr,
			Do: advice.Text("No checkpoint covers the missing lines, and their parts of a job are not done. " +
				"Run the same command again when its output can be written.")}
	}

	// Standard error may have failed instead.
	if cause := context.Cause(ctx); cause != nil && !errors.Is(cause, context.Canceled) {
		return &problem.Error{What: "cannot write the output of the workers, so they were stopped", Err: cause}
	}

	if f.isJob() && memberErr != nil {
		err = explainJob(err)
	}

	return explainMember(err)
}

// runMember joins the group and passes the partitions that it owns to the supervisor. It returns when the member has
// left the group. For a job, nil means that all parts are done.
func runMember(
	ctx context.Context, a *cli.App, f *runFlags, store *etcdstore.Store, lock *identity.Lock,
	supervisor *supervise.Supervisor,
	statusServer *status.Server,
) error {
	if err := f.checkCount(ctx, store); err != nil {
		return err
	}

	member, err := newRunMember(a, f, store, lock, supervisor)
	if err != nil {
		return fmt.Errorf("create the member: %w", err)
	}

	statusServer.SetSource(memberStatus(member))

	cancelNotice := context.AfterFunc(ctx, func() { logDraining(a) })
	defer cancelNotice()

	return member.Run(ctx)
}

// logDraining tells the user why the command does not exit immediately after a signal.
func logDraining(a *cli.App) {
	a.Log.Log(noticeLevel(a), "draining workers and releasing partitions; a second signal exits immediately")
}

// noticeLevel is the level of a message that is no problem in a service, but that a user must see. A terminal shows
// only warnings by default.
func noticeLevel(a *cli.App) zapcore.Level {
	if cli.IsTerminal(a.Stderr) {
		return zap.WarnLevel
	}

	return zap.InfoLevel
}

// newRunMember returns the member or the job that runs the workers.
//
//nolint:ireturn // It is one of two types.
func newRunMember(
	a *cli.App, f *runFlags, store *etcdstore.Store, lock *identity.Lock,
	supervisor *supervise.Supervisor,
) (runnable, error) {
	etcd := store.Session().Client
	source := balancer.Fixed(f.ids()...)

	options := f.options(a.Log)
	options.Prefix = a.Etcd.Prefix
	options.Store = store
	options.Driver = &driver.Config{Lock: lock, Activity: supervisor.Activity}

	if f.checkCommand != "" {
		options.Check = supervisor.Check
	}

	if !f.isJob() {
		return balancer.New(etcd, f.group, source, supervisor.Handler(), &options)
	}

	return job.New(etcd, f.group, source, supervisor.JobHandler(f.ids()),
		&job.Options{Options: options, MaxAttempts: f.maxAttempts, RetryFailed: f.retryFailed})
}

// explainJob returns the error for an unfinished job.
func explainJob(err error) error {
	if failed, ok := errors.AsType[*job.Error](err); ok {
		return &problem.Error{Kind: problem.Job, What: failed.Error(),
			Do: advice.Text("All other parts are done. To retry the failed ones, run the command again with --retry-failed.")}
	}

	if errors.Is(err, context.Canceled) {
		return &problem.Error{Kind: cli.ExitBySignal + problem.Kind(syscall.SIGINT), What: err.Error(),
			Do: advice.Text("Other processes will finish the job. If there are none, run the same command again.")}
	}

	return err
}

// checkOpenFiles returns an error if the workers need more file descriptors than the process's limit allows.
func (f *runFlags) checkOpenFiles() error {
	workers := len(f.ids())
	if f.Capacity > 0 {
		workers = min(workers, f.Capacity)
	}

	need := supervise.FilesFor(workers)
	if f.MetricsAddr != "" {
		need += connlimit.Clamp(connlimit.ForProbes)
	}

	limit := connlimit.MaxFiles()
	if need <= limit {
		return nil
	}

	return &problem.Error{What: fmt.Sprintf("%d workers need %d open files, but the limit is %d", workers, need, limit),
		Do: advice.Run("Own fewer partitions with --capacity, or raise the limit, which may require root:", "ulimit -n",
			strconv.Itoa(need))}
}

// workerOutput returns the output for --output. It calls stop if it cannot write.
func workerOutput(a *cli.App, f *runFlags, stop func(error)) *supervise.Output {
	switch {
	case f.output == cli.OutputJSON || (f.output == "" && a.LogFormat == cli.FormatJSON):
		return supervise.NewJSONOutput(a.Stdout, a.Stderr, stop)
	case f.output != outputRaw:
		return supervise.NewPrefixedOutput(a.Stdout, a.Stderr, f.ids(), cli.IsTerminal(a.Stdout), stop)
	}

	return supervise.NewRawOutput(a.Stdout, a.Stderr, stop)
}

// findProgram returns the path of a program. It searches PATH, like a shell.
func findProgram(name string) (string, error) {
	path, err := exec.LookPath(name)

	// Go rejects a program that it finds through a relative entry of PATH. A shell runs it, and so do we.
	found := err == nil || errors.Is(err, exec.ErrDot)

	switch {
	case found && lacksInterpreter(path):
		return "", &problem.Error{Kind: problem.NotExecutable,
			What: fmt.Sprintf("%s is a script without an interpreter", name),
			Do:   advice.Text("Add a first line such as #!/bin/sh, or put its interpreter before it, after the --.")}
	case found:
		return path, nil
	case errors.Is(err, fs.ErrPermission):
		return "", &problem.Error{Kind: problem.NotExecutable, What: fmt.Sprintf("%s cannot be executed", name), Err: err,
			Do: advice.Run("Make it executable:", "chmod +x", name)}
	}

	return "", &problem.Error{Kind: problem.NotFound, What: fmt.Sprintf("program %s not found", name), Err: err,
		Do: advice.Text("Use its path, such as ./worker, or the name of a program in PATH.")}
}

// lacksInterpreter reports whether a file is text without a "#!" line. Only shells can run such a script.
func lacksInterpreter(path string) bool {
	file, err := os.Open(path) //nolint:gosec // It is about to be executed.
	if err != nil {
		// Users may be able to execute a file that they cannot read.
		return false
	}

	defer func() { _ = file.Close() }()

	start := make([]byte, 256)
	n, _ := io.ReadFull(file, start)
	start = start[:n]

	isBinary := bytes.ContainsFunc(start, func(r rune) bool {
		return r == utf8.RuneError || (r < ' ' && !unicode.IsSpace(r))
	})

	return !isBinary && !bytes.HasPrefix(start, []byte("#!"))
}

// workerStopTimeout is the time between SIGTERM and SIGKILL for a worker that has lost its partition. A handler must
// return within the stop timeout, and ours returns only when the worker's processes are gone. So the worker gets half
// of that time, and the other half is left for killing it.
//
// ttl is the requested TTL. If etcd grants a longer one, the handler has more time, never less.
func workerStopTimeout(ttl time.Duration) time.Duration { return defaults.StopTimeout(ttl) / 2 }

// guardPath returns a path to this program. On Linux it stays valid even if the binary is replaced.
func guardPath() string {
	if runtime.GOOS == "linux" {
		return "/proc/self/exe"
	}

	return cli.ThisProgram()
}
