//go:build integration

package upgrade

import (
	"fmt"
	"syscall"

	"github.com/stretchr/testify/require"
)

// term is the time for which a member is the planner. The zero value means that the group has no planner.
type term struct {
	version *version
	lease   int64
}

func (f *fleet) planner() term {
	f.t.Helper()

	key := f.key("planner/current")
	kv := f.cluster.read(key)[key]
	if kv == nil {
		return term{}
	}

	owner := fmt.Sprint(decode[object](f.t, kv.Value)["owner_id"])
	return term{version: f.versionOf[owner], lease: kv.Lease}
}

// underPlanner runs a step while a member of one version is the planner, from its beginning to its end. The planner's
// lease is short, and a busy machine can make it expire. The step is then repeated.
func (f *fleet) underPlanner(v *version, step func()) {
	f.t.Helper()

	const tries = 3
	for range tries {
		elected := f.elect(v)
		step()

		if f.planner() == elected {
			return
		}
	}

	f.t.Fatalf("%d times, the planner of the %s version has not lasted for one step", tries, v.name)
}

// elect makes a member of one version the planner, unless one is already.
func (f *fleet) elect(v *version) term {
	f.t.Helper()

	if elected := f.planner(); elected.version == v {
		return elected
	}

	// The other version cannot win while it is paused. Its members' leases outlast that.
	f.signalAllBut(v, syscall.SIGSTOP)
	defer f.signalAllBut(v, syscall.SIGCONT)

	var elected term
	f.await("a member of the "+v.name+" version is the planner", func() bool {
		elected = f.planner()
		if elected.version != v && elected.lease != 0 {
			f.cluster.revoke(elected.lease)
		}

		return elected.version == v
	})

	return elected
}

func (f *fleet) signalAllBut(v *version, signal syscall.Signal) {
	f.t.Helper()

	for _, p := range f.running {
		if p.version != v {
			require.NoError(f.t, p.Signal(signal))
		}
	}
}

// other returns the version that v is not.
func other(v *version) *version {
	if v == current {
		return earlier
	}

	return current
}
