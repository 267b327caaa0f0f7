// Package sicknode tests that one sick etcd node stops no work and fails no command, as long as the others have a
// quorum. It has only tests, which need the build tag "integration".
//
// etcdsim replaces gRPC's transport, so its clients have one node and no rotation. Here, each node is a real gRPC
// server on in-memory connections, in front of one etcdsim. The client, its balancer, its pings and its retries are
// real, and time is virtual. Runs are not deterministic, because gRPC starts its rotation at random.
//
// A cell of the matrix is named subject/tokens/fault/role/history/size. This repeats one, and prints its logs:
//
//	go test -tags integration -v -run SickNode/lock/jwt/defrag/follower/elected/3 -all -runs 10 -log
//
// To read the tests, begin with matrix_test.go and scenario_test.go. subjects_test.go has the work that must go on, and
// requests_test.go and streams_test.go have what each fault does to it. real_test.go confirms that on real etcd nodes.
package sicknode
