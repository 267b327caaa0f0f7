//go:build !unix

package connlimit

import "math"

// MaxFiles returns this process's limit on open files, which only Unix has.
func MaxFiles() int { return math.MaxInt32 }
