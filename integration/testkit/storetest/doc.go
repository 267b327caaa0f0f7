// Package storetest contains conformance tests for checkpoint stores. They cover what Event Hubs clients expect, and
// what this module guarantees in addition.
//
// Each test of [Run] uses its own group and at least two stores, like two processes, on the same etcd.
//
// It is for Tenure's own tests, and is not a supported API.
package storetest
