//go:build !linux

package connlimit

// deferAccept does nothing: only Linux can keep back a connection until its client has sent something.
func deferAccept(int) {}
