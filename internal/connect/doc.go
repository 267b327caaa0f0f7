// Package connect creates the etcd client of the command and of Go programs, and checks before any work begins that
// Tenure can use this etcd. The client rereads its certificates for each connection and its password file for each
// authentication. A monitor follows etcd's members, and reports refusals to the refusal log of the context.
package connect
