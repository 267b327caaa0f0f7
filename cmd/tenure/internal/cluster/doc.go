// Package cluster connects a command to its etcd, or starts the etcd of --dev, and explains why etcd does not serve a
// request. It returns problems as a [problem.Error].
package cluster
