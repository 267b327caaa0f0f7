// Package etcdrpc deals with etcd at the level of gRPC, for the packages that send requests.
//
// It classifies errors (errors.go): why a request failed, whether to retry it, and whether a failed write may have been
// applied.
//
// It hedges requests, so that an etcd node that hangs does not hold them up (hedge.go).
//
// It also minimizes the Authenticate requests of clients with a password. etcd's client authenticates for each gRPC
// stream that it opens, and for each request that was sent with an expired token. Each authentication costs etcd about
// 70 ms of CPU time, even if the request was canceled in the meantime, so clients that retry after a timeout can
// saturate etcd. Three things prevent that:
//
//   - [Interceptor], which [DialOptions] adds to a client, lets concurrent callers share one authentication, and
//     new gRPC streams reuse its token.
//   - [Connection] serves clients that were created without those options, and that Tenure must not modify. Only one of
//     its requests authenticates at a time, and no caller's timeout cancels that.
//   - [Watch] lets watches that start within two minutes of each other share a watch stream.
package etcdrpc
