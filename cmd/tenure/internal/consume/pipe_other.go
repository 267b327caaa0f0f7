//go:build !linux

package consume

// These requests always fail: only Linux reports unread bytes to a pipe's writer and supports resizing a pipe.
const (
	countUnread = 0
	setPipeSize = -1
)
