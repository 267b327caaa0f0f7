package testkit

import (
	"context"
	"os/exec"
	"strings"
	"testing"
)

// Command is [exec.Command] for a process that must not outlive the test binary. A binary that is killed or times out
// runs no cleanups, so on Linux the kernel kills the process instead. To set other attributes, change the fields of
// SysProcAttr, and do not replace it.
func Command(name string, args ...string) *exec.Cmd {
	return CommandContext(context.Background(), name, args...)
}

// CommandContext is [Command] for a process that is also killed when ctx is canceled.
func CommandContext(ctx context.Context, name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, name, args...) //nolint:forbidigo // This is the replacement.
	cmd.SysProcAttr = diesWithParent()

	return cmd
}

// SkipUnlessRuns skips a test unless a harmless command succeeds. The default tests may assume only Go and what POSIX
// specifies. Finding a program is not enough, because BusyBox's have the usual names, but fewer options.
func SkipUnlessRuns(tb testing.TB, command ...string) {
	tb.Helper()

	if err := Command(command[0], command[1:]...).Run(); err != nil {
		tb.Skipf("needs a system on which %q succeeds: %v", strings.Join(command, " "), err)
	}
}
