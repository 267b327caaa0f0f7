/*
Package etcd has no code. The packages below it send Tenure's requests to etcd, and repeat or redirect those that fail.

  - session has what the stores share: their lease, listings and watches. It imports txn, etcdrpc and package lease.
  - txn batches and retries transactions. It imports etcdrpc.
  - leaserpc sends the requests that keep a lease. It imports etcdrpc, and never package lease.
  - connect creates a client: endpoints, TLS, and the pin on one cluster. It imports etcdrpc.
  - etcdrpc classifies errors, shares authentications, and chooses a node.

# The layers of a renewal

From the caller down to the network:

 1. The keeper starts another attempt when one is late, up to eight concurrently, and backs off after a failure
    (lease/renew.go). This layer is in package lease, because each attempt dates the trust that it earns.
 2. A late request gets three copies, which go to different nodes (etcdrpc/hedge.go). leaserpc/hedge.go decides when
    a request is late. A keepalive through etcd's gRPC proxy skips this layer and the next.
 3. If a node rejects the request or a copy because it has no leader, or is no longer the leader, that one is
    repeated immediately, at most twice (etcdrpc/hedge.go).
 4. A keepalive that fails on a reused gRPC stream is repeated on a new one (leaserpc/keepalive.go). A client with a
    password uses no such stream. If etcd rejects its token while another request authenticates, it waits for that
    one, and repeats the request (etcdrpc/conn.go).
 5. etcd's client authenticates and repeats a request whose token was rejected. It also repeats a request that found
    no connection or reached a learner, and a plain read while etcd is unavailable (clientv3).
 6. Concurrent requests share one authentication. That is retried while etcd has no leader, and copied if a node hangs
    (etcdrpc/auth.go).
 7. A request skips a node that has recently held or rejected one, at most eight times (etcdrpc/rotation.go).
 8. The client's endpoints follow the cluster's nodes (connect/monitor.go). A response from another cluster is refused
    and its connection closed, so the layers above try again (connect/pin.go).

Layers 6 and 7 need a client with lease.DialOptions. Layer 8 needs one from connect, which has those options too.

# Other requests

A grant, a revocation, the put of a holdover and the transactions of a lock have leaserpc.Persist instead of layer 1.
Its timeout starts at 1 s or more, and doubles. The methods of leaserpc.Client state which requests are copied.

A claim, a checkpoint and the other requests of the stores have txn.Retry instead of layers 1 to 3, and no copies. Its
timeout starts at 0.5 s or more, and grows by half. txn also resends a batch in another form if a compare fails or etcd
rejects its size. Above txn, session repeats a compare-and-swap that has lost a race, and lists again when a watch is
lost.

The two loops look alike, but their timing differs, so merging them would change how quickly one of them fails over.

# Where a new retry belongs

A new retry belongs in this folder, and in the list above. First check that no layer covers the failure already: the
layers multiply each other's attempts, and an overloaded etcd still applies a write that its caller has given up.

  - A failure of one node, connection or token, whatever the request: etcdrpc.
  - An endpoint that is gone, or leads to another cluster: connect.
  - A request that keeps a lease or a lock: leaserpc.
  - A transaction or a read of a store: txn. A write must recognize its own effect, as that package explains.
  - A lost watch, or a lost race for one record: session.

Code outside this folder decides whether to try something again, such as a claim that has lost, or the next lease. It
should not need a loop of its own to get one request through.
*/
package etcd
