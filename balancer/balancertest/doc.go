// Package balancertest tests handlers of package balancer without etcd. A test creates a partition, runs the handler,
// drains the partition or takes it away at any time, and inspects the checkpoints.
//
//	func TestCount(t *testing.T) {
//		synctest.Test(t, func(t *testing.T) { // in virtual time
//			p := balancertest.NewPartition("0", &balancertest.Options{Start: tenure.At(41)})
//			time.AfterFunc(3500*time.Millisecond, p.Drain)
//			if err := p.Run(count); err != nil {
//				t.Fatal(err)
//			}
//			if p.Last() != tenure.At(44) {
//				t.Errorf("the next owner resumes after %v", p.Last())
//			}
//		})
//	}
//
// The handler receives a regular [balancer.Partition], whose contexts, marks and checkpoints run the same code as on a
// member. The functions of consumers and jobs need no harness: call them directly.
// To test a whole program with several replicas, see [github.com/tenure-go/tenure/consumer/tenuretest].
package balancertest
