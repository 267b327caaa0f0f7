// Command testprocess runs a group member or an etcd node, depending on its environment. Tests start it as a separate
// process. It is built without the race detector, so that time limits are meaningful.
package main

import (
	"fmt"
	"os"

	"github.com/tenure-go/tenure/integration/internal/member"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

func main() {
	etcdtest.RunMember()
	member.Run()
	fmt.Fprintln(os.Stderr, "testprocess: only tests can start this command")
	os.Exit(2)
}
