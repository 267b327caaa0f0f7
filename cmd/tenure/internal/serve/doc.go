// Package serve provides a checkpoint store to Event Hubs clients in other languages. docs/serve-protocol.md describes
// the protocol.
//
// Each client process has one connection, and each connection is a [session]. The session owns a lease and an
// [processorstore.Store] that uses it, like a process written in Go would. The store remembers the partitions that
// the client has claimed, and rejects checkpoints for others. When the session ends, it revokes the lease, which
// releases the client's partitions.
//
//	connection ──lines──▶ session ──calls──▶ client ──▶ processorstore.Store
//	                         │                  (names, ages, earlier ownerships)
//	                         └──────── lease.Keeper
//
// After it has logged in, a client lists the partitions that it owned in its previous session. The new session reclaims
// those that are still its own or unowned. It rejects checkpoints for the others until the client claims them again.
package serve
