package consume

import "golang.org/x/sys/unix"

// setPipeSize is the fcntl command that sets a pipe's capacity.
const setPipeSize = unix.F_SETPIPE_SZ
