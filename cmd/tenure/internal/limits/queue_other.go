//go:build !linux

package limits

// deferAccept does nothing: only Linux can keep back a connection until its client has sent something.
func deferAccept(int) {}
