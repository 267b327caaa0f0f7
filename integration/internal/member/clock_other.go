//go:build !linux

package member

import "time"

// Now returns the wall clock, which all processes of a machine share. It is unlikely to be set during a test.
func Now() time.Duration { return time.Duration(time.Now().UnixNano()) }
