package testkit

import (
	"context"
	"os/exec"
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
