package consume

import "golang.org/x/sys/unix"

// countUnread is the ioctl request that returns the number of unread bytes in a pipe.
const countUnread = unix.TIOCINQ

// setPipeSize is the fcntl command that sets a pipe's capacity.
const setPipeSize = unix.F_SETPIPE_SZ
