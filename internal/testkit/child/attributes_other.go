//go:build unix && !linux

package child

import "syscall"

// attributes puts the process in its own process group, so that it does not receive a terminal's Ctrl-C.
func attributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true}
}
