// Package txn sends conditional transactions to etcd. It batches many of them into few requests, and retries each
// request until etcd responds. It does not interpret keys.
//
// A [Cond] works like an etcd transaction: if all compares in If succeed, etcd applies Then, otherwise Else. Each Cond
// succeeds or fails independently of the others. [Client.CommitAll] first merges many Conds into flat transactions with
// all their compares and operations. If a compare fails, it resends each Cond as a nested transaction. If a server with
// limits below etcd's defaults rejects a request, CommitAll uses smaller batches from then on.
//
// # Lost responses
//
// If a request gets no response, the client sends the same request again. Reading the keys instead would prove nothing,
// because the first copy may still arrive. A Cond must therefore recognize its own effect: Then puts a unique value,
// Else reads it, and If compares something that Then changes. [Result.Repeated] reports that an earlier copy may have
// been applied.
//
// A copy that arrives much later fails if it compares a ModRevision, because revisions only increase. The exception is
// a compare for a missing key, which can become true again. The caller must be able to undo the effect of such a copy.
package txn
