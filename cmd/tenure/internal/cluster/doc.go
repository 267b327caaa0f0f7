// Package cluster connects a command to its etcd, or starts the --dev etcd, and explains why requests fail. It returns
// problems as a [problem.Error].
package cluster
