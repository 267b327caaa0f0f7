// Package connect creates the etcd client for the command and for Go programs, and checks up front that Tenure can use
// this etcd. The client reloads its certificates for each connection and its password file for each authentication. A
// monitor tracks etcd's nodes and reports authentication failures to an authfail.Log.
//
// The client stays with one cluster, even if some endpoints lead to another. A start chooses the cluster (choose.go),
// the pin refuses the responses of any other (pin.go), and only the monitor moves the pin, to a cluster that has
// provably replaced ours (successor.go).
package connect
