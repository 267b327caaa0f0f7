//go:build !linux

package lease

import "time"

// machineClock returns the default of [Options].Clock.
func machineClock() func() time.Duration {
	return wallClock()
}
