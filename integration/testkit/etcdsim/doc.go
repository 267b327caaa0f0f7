// Package etcdsim simulates etcd and its network in the virtual time of a testing/synctest bubble. It runs etcd's real
// key-value store, transactions, watches and leases, without Raft, disks or processes. Clients are real etcd clients,
// including their retries.
//
// There is only one copy of the data, so etcd nodes never disagree. The package simulates what clients would observe if
// they did: the leader changes, and a former leader that was paused keeps responding to lease renewals, or revokes
// leases that are in use (see [FormerLeader]). All delays are derived from a seed.
//
// # Connections
//
// Interceptors replace gRPC's transport with a model of its connections:
//
//   - Messages in one direction of a connection arrive in order. etcd processes requests that arrive at the same time
//     in random order.
//   - If a caller cancels a request, the request still arrives, late if the link was cut, and etcd processes it.
//   - When a connection breaks, all its calls fail with Unavailable, whether or not etcd has processed them. Messages
//     to etcd still arrive: all of them if the client closed the connection, and those up to a random moment if it was
//     reset. Responses are lost.
//   - If a client receives nothing for 10 s, which is gRPC's minimum, it sends a ping. After 2 s without a response it
//     closes the connection. It reconnects immediately, and then with a backoff of up to 1 s. Calls wait for the
//     connection or fail, depending on their options.
//
// The package does not simulate flow control, size limits, authentication, resetting the connection backoff, or
// "no leader" errors. Requests wait for a leader instead.
//
// # Capacity
//
// After [Etcd.SetCapacity], all work takes turns on one CPU, and waits where it does in etcd 3.7:
//
//   - A write shares a sync of the log with others, and is applied in order, even if its caller has given up. The
//     expiry of a lease is a write too.
//   - A linearizable read waits until all committed writes are applied.
//   - Lease renewals and serializable reads wait only for the CPU.
//
// Clients always have unlimited CPU time.
//
// The rules of package etcdstore (TestRules) and the tests of package balancer run against both etcdsim and an embedded
// etcd, to show that the two behave alike. Package storetest runs only against real ones.
//
// It is for Tenure's own tests, and is not a supported API. Programs are tested with package
// [github.com/tenure-go/tenure/consumer/tenuretest].
//
// A fake server would not do, because any mistake in its transactions, watches or leases could hide a defect. In-memory
// gRPC would spend half of the time on frames, which exercise none of Tenure's code.
//
// Virtual time stands still while a goroutine waits for a mutex or for a real network. So in Tenure's code, a lock that
// is held across requests must be a semaphore, and tests must use only the clients of this package.
package etcdsim
