// Package devetcd runs the single-member etcd of --dev: one server process for each data folder, shared by all tenure
// processes of the machine that use the folder.
//
// # Server and clients
//
// The first client starts the server as a detached process, which continues when that client ends or is killed. The
// server ends some seconds (the linger) after its last client. Server and clients coordinate through two advisory
// file locks in the folder. The kernel releases a process's locks when it ends, even if it is killed.
//
//	clients   Each client holds a shared lock while it runs. The server tries to lock it exclusively. When it has
//	          succeeded for the whole linger, there are no clients: it keeps the lock and ends. A new client waits for
//	          the lock until the server has ended, and then starts another one. No client uses a server that is ending.
//	server    The server holds it exclusively while it runs. If another process can lock it, there is no server. If
//	          several clients start a server at the same time, only one gets the lock, and the others end.
//
// The folder also contains the server's socket, which is renamed to "socket" when the server answers requests; the file
// "version" with the version of the etcd that last wrote the data; the log; and etcd's
// data in "data". The file ".tenure-dev" marks the folder. A folder that has other files but no marker is refused.
//
// # Failures
//
//   - A client is killed while it starts a server: the next client starts one, or waits for the one that is starting.
//   - The server is killed: one of its clients starts it again within about a second.
//   - The folder is removed: its server ends, and a client starts another one, without data.
//   - The data was written by a newer etcd: the server does not open it.
//
// # Who can connect
//
// The server is for development, and has no authentication. Other users of the machine cannot connect, because they may
// not write to its socket. "tenure dev" is a client that opens a port, for programs that expect one, and forwards its
// connections to the socket. The socket serves only gRPC, which websites in a user's browser cannot speak. etcd's pages
// over HTTP, such as /metrics, are at the socket "http".
//
// The folder has to be on a local file system, and its path must be shorter than 100 bytes, because the path of a
// socket is limited.
package devetcd
