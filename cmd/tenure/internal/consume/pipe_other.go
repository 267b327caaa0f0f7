//go:build !linux

package consume

// setPipeSize always fails: only Linux supports resizing a pipe.
const setPipeSize = -1
