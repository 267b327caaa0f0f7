// Package etcdrpc deals with etcd at the level of gRPC, for the packages that send requests.
//
// It classifies errors (errors.go): why a request failed, whether to retry it, and whether a failed write may have been
// applied.
//
// It also minimizes the Authenticate requests of clients with a password. etcd's client authenticates for each gRPC
// stream that it opens, and for each request that was sent with an expired token. Each authentication costs etcd about
// 70 ms of CPU time, even if the client has given up in the meantime, so clients that retry after a timeout can
// saturate etcd.
package etcdrpc
