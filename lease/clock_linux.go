package lease

import (
	"time"

	"golang.org/x/sys/unix"
)

// machineClock returns the default of [Options].Clock. It reads CLOCK_BOOTTIME, which keeps running while the machine
// is suspended.
func machineClock() func() time.Duration {
	var probe unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &probe); err != nil {
		// Some sandboxes lack CLOCK_BOOTTIME.
		return wallClock()
	}

	return func() time.Duration {
		var now unix.Timespec
		if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &now); err != nil {
			panic("lease: read CLOCK_BOOTTIME: " + err.Error())
		}

		return time.Duration(now.Nano())
	}
}
