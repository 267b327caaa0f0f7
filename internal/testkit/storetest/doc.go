// Package storetest contains conformance tests for checkpoint stores. They cover what Event Hubs clients expect, and
// what this module guarantees in addition.
//
// Call [Run] from a test with a function that opens a store, and with the store's capabilities. Each test uses
// its own group and at least two stores, like two processes, on the same backend:
//
//	func TestConformance(t *testing.T) {
//		client := newClient(t) // of an etcd that the test has started
//		storetest.Run(t, func(t *testing.T) CheckpointStore { return open(t, client) }, storetest.Capabilities{
//			Etcd: client, Kill: kill, ReplaceLease: replaceLease,
//		})
//	}
package storetest
