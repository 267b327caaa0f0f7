//go:build !linux

package testkit

import "syscall"

// Only Linux can tie a process to its parent.
func diesWithParent() *syscall.SysProcAttr { return &syscall.SysProcAttr{} }
