// Package limits bounds what a client or a worker can make the process consume: connections, the memory for them, the
// length of a line, and the text that it gets into the log. Unauthenticated clients therefore cannot exhaust the
// process's memory and file descriptors.
//
// A server counts its connections with [Connections]. If all its clients must authenticate, it also uses [NewGate], so
// that the others never reach it.
package limits
