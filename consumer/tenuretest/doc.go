// Package tenuretest tests programs against a real etcd that runs in the test's process. A test starts replicas of its
// program, waits until they share the partitions, and stops or crashes them:
//
//	etcd := tenuretest.Start(t, nil)
//	a := etcd.Go("a", serve) // serve is a func(context.Context, *clientv3.Client) error
//	etcd.Go("b", serve)
//	etcd.WaitBalanced(group, 2)
//	a.Crash()
//	etcd.WaitBalanced(group, 1)
//
// example_test.go has a complete test, whose events come from a
// [github.com/tenure-go/tenure/consumer/consumertest.Stream]. A replica can run anything that takes an etcd client: a
// consumer with any kind of handler, a balancer, a job, a store or a lock.
//
// Replicas log to slog.Default() by default, and a crash causes dozens of warnings. To see those only if the test
// fails, set the Logger in the program's options to one from go.uber.org/zap/zaptest. The package cannot stop etcd or
// make it slow.
//
// The package links etcd's server, so import it only in tests. It runs in real time, not in that of testing/synctest.
// Methods that wait fail the test with [testing.TB.Fatalf], so call them from the test's goroutine.
package tenuretest
