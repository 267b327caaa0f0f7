// Package limits bounds what a client or a worker can make the process consume: connections, the memory for them, the
// length of a line, and the text that it gets into the log. Unauthenticated clients therefore cannot exhaust the
// process's memory and file descriptors.
//
// If all clients of a server must authenticate, it uses [NewGate], so that the others never reach it. Package connlimit
// counts the connections that do.
package limits
