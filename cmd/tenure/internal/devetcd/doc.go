// Package devetcd runs the single-node etcd behind --dev: one server process per data directory, shared by all tenure
// processes on the machine that use the directory.
//
// # Server and clients
//
// The first client starts the server as a detached process, which outlives that client even if it is killed. The server
// exits a few seconds (the linger) after its last client. Server and clients coordinate through two advisory file locks
// in the directory, which the kernel releases when their holder exits or is killed.
//
//	clients   Each client holds a shared lock while it runs. The server tries to lock it exclusively. When it has
//	          succeeded for the whole linger, there are no clients: it keeps the lock and exits. A new client waits for
//	          the lock until the server has exited, and then starts another. No client uses a server that is stopping.
//	server    The server holds it exclusively while it runs. If another process can lock it, there is no server. If
//	          several clients start a server at the same time, only one gets the lock, and the others exit.
//
// The directory also contains the server's socket, which is renamed to "socket" once the server is ready; the log; and
// etcd's data in "data". The file ".tenure-dev" marks the directory. A directory that has other files but no marker is
// refused.
//
// # Failures
//
//   - A client is killed while it starts a server: the next client starts one, or waits for the one that is starting.
//   - The server is killed: one of its clients restarts it within about a second.
//   - The directory is removed: its server exits, and a client starts a new, empty one.
//
// # Who can connect
//
// The server is for development and has no authentication. Other users of the machine cannot connect, because they lack
// write permission on its socket. For programs that expect a TCP port, "tenure dev" opens one and forwards its
// connections to the socket. The socket serves only gRPC, which a website in the user's browser cannot speak. etcd's
// HTTP endpoints, such as /metrics, are on the socket "http".
//
// The directory must be on a local file system, and its path must be shorter than 100 bytes, because socket paths are
// limited in length.
package devetcd
