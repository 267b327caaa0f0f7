// Package consumertest provides a stream in memory for tests of consumers, see [Stream]. It also tests other
// implementations of a stream, see [CheckStream] and docs/streams.md. It needs no etcd: package
// [github.com/tenure-go/tenure/consumer/tenuretest] starts one.
package consumertest
