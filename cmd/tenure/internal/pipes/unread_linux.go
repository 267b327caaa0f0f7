package pipes

import "golang.org/x/sys/unix"

// countUnread is the ioctl request FIONREAD.
const countUnread = unix.TIOCINQ
