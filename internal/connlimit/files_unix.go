//go:build unix

package connlimit

import (
	"math"

	"golang.org/x/sys/unix"
)

// MaxFiles returns this process's limit on open files.
func MaxFiles() int {
	var limit unix.Rlimit

	// It cannot fail.
	_ = unix.Getrlimit(unix.RLIMIT_NOFILE, &limit)
	return int(min(uint64(limit.Cur), math.MaxInt32)) //nolint:unconvert // It is signed on some systems.
}
