package rootcmd

import (
	"context"
	"errors"
	"io"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc/grpclog"

	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/cmd/tenure/internal/supervise/guard"
	"github.com/tenure-go/tenure/internal/background"
	"github.com/tenure-go/tenure/internal/timelimit"
)

// Main runs the command line of this process, and exits.
func Main() {
	if len(os.Args) > 1 && os.Args[1] == cli.GuardName {
		os.Exit(guard.Main(os.Args[2:], os.Stderr))
	}

	closeInheritedOnExec()

	// gRPC writes its errors directly to standard error. If that is a full pipe, the connection would hang.
	grpclog.SetLoggerV2(grpclog.NewLoggerV2(io.Discard, io.Discard, io.Discard))
	os.Exit(Run(os.Args[1:], blockingFile{os.Stdout}, blockingFile{os.Stderr}, os.LookupEnv))
}

// closeInheritedOnExec marks inherited file descriptors close-on-exec. The etcd started by --dev outlives this process,
// and would otherwise keep a script's lock or pipe open.
func closeInheritedOnExec() {
	// If the system has no /dev/fd, we cannot list the descriptors, and children inherit them.
	open, _ := os.ReadDir("/dev/fd")
	for _, entry := range open {
		if fd, err := strconv.Atoi(entry.Name()); err == nil && fd > int(os.Stderr.Fd()) {
			syscall.CloseOnExec(fd)
		}
	}
}

// Run executes one command line and returns the exit status.
func Run(args []string, stdout, stderr io.Writer, lookup cli.LookupEnv) int {
	ctx, stop := untilSignal(context.Background())
	defer stop()

	a := &cli.App{Stdout: stdout, Stderr: stderr, IsAttended: cli.IsTerminal(stderr), Lookup: lookup, Log: zap.NewNop()}
	a.Etcd.AuthFailures = &a.AuthFailures

	root := New(a)
	root.SetArgs(args)

	err := root.ExecuteContext(ctx)
	switch {
	case err == nil:
		return cli.ExitOK
	case errors.Is(err, cli.ErrStopped):
		return cli.ExitBySignal + int(syscall.SIGINT)
	case errors.Is(err, syscall.EPIPE):
		return cli.ExitBrokenPipe
	}

	if a.Startup.Serves {
		// If standard error is a full pipe that is no longer read, the report would block and the process never exit.
		timelimit.NewCalls(time.Second, nil).Do(func() { a.Report(err) })
	} else {
		a.Report(err)
	}

	return int(problem.KindOf(err))
}

// duplicateWindow is how long after the first signal another one is treated as a duplicate. For example, timeout(1)
// signals its child and then the whole process group.
const duplicateWindow = 300 * time.Millisecond

// stopSignals returns the signals that stop the command: those sent by terminals and service managers, and the
// STOPSIGNALs of container images that a worker's image is often based on.
func stopSignals() []os.Signal {
	const systemdHalt = syscall.Signal(37) // SIGRTMIN+3
	signals := []os.Signal{
		syscall.SIGINT, syscall.SIGTERM,
		syscall.SIGQUIT,                  // php-fpm, nginx
		syscall.SIGUSR1, syscall.SIGUSR2, // haproxy
		systemdHalt,
	}

	// Under nohup, SIGHUP is ignored. Asking for it would undo that.
	if !signal.Ignored(syscall.SIGHUP) {
		signals = append(signals, syscall.SIGHUP)
	}

	// httpd's image stops its container with SIGWINCH. With a terminal, that signal only means that it was resized.
	terminal, err := os.Open("/dev/tty")
	if err != nil {
		return append(signals, syscall.SIGWINCH)
	}

	_ = terminal.Close()
	return signals
}

// untilSignal returns a context that is canceled by the first of the [stopSignals]. A second signal exits the process.
// stop restores default signal handling.
func untilSignal(parent context.Context) (ctx context.Context, stop func()) {
	ctx, cancel := context.WithCancel(parent)
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, stopSignals()...)

	// With a SIGPIPE handler, writing to a closed pipe returns EPIPE instead of killing the process. Ignoring the
	// signal would do the same, but child processes would inherit that.
	pipes := make(chan os.Signal, 1)
	signal.Notify(pipes, syscall.SIGPIPE)

	stopWaiting := background.Start(context.Background(), func(stopped context.Context) {
		var first time.Time
		for {
			select {
			case next := <-signals:
				if first.IsZero() {
					first = time.Now()
					cancel()
				} else if time.Since(first) > duplicateWindow {
					os.Exit(cli.ExitBySignal + int(next.(syscall.Signal))) //nolint:forcetypeassert // All signals of package os are.
				}
			case <-stopped.Done():
				return
			}
		}
	})

	return ctx, func() {
		signal.Stop(signals)
		signal.Stop(pipes)
		stopWaiting()
		cancel()
	}
}
