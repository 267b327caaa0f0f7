// Package etcdtest runs real etcd servers for tests, either in the test process ([Start], [StartCluster]) or in
// separate processes that tests can pause and kill ([StartProcesses]). The package links the embedded server, so only
// tests may import it.
//
// The etcd nodes listen on 127.0.0.1, keep their ports across restarts, and write to the test's temporary directory
// without fsync. Their timers run faster than etcd's defaults: ten times as fast for a single node, which allows
// one-second leases, and twice as fast for clusters. [Defaults] restores the default timing and fsync.
//
// It is for Tenure's own tests, and is not a supported API. Programs are tested with package
// [github.com/tenure-go/tenure/consumer/tenuretest].
package etcdtest
