// Package cluster is a command's view of its etcd cluster. It connects to the cluster, or starts the --dev etcd, checks
// its health, and explains why requests fail. It returns problems as a [problem.Error].
//
// A [Forecast] tells whether etcd compacts its history and, if not, when it will reach its quota. etcd does not report
// its flags, so both are derived from two samples. Sampling only reads: Tenure never compacts an etcd that it did not
// start.
package cluster
