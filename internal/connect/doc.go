// Package connect creates the etcd client for the command and for Go programs, and checks up front that Tenure can use
// this etcd. The client reloads its certificates for each connection and its password file for each authentication. A
// monitor tracks etcd's nodes and reports authentication failures to an authfail.Log.
package connect
