package child

import "syscall"

// attributes puts the process in its own process group, so that it does not receive a terminal's Ctrl-C, and makes the
// kernel kill it when its parent exits.
func attributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}
