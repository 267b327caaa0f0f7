package upgrade

import (
	"os"
	"testing"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/upgrade/internal/program"
)

// asProgram is the first argument with which the test binary acts as the user's program. That saves a build, and "make
// defects" thereby changes this tree's processes, but neither the baseline's nor any file in bin.
const asProgram = "program"

func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == asProgram {
		os.Exit(program.Main(os.Args[2:]))
	}

	etcdtest.Main(m)
}
