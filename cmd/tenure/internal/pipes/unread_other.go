//go:build !linux

package pipes

// countUnread is the ioctl request FIONREAD of macOS and the BSDs, which package unix does not define.
const countUnread = 0x4004667f
