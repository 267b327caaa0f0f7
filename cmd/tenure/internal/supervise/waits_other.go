//go:build !linux

package supervise

import "os"

// onlyReads returns false, because the system does not expose what threads are blocked on.
func onlyReads(int, os.FileInfo) bool { return false }
