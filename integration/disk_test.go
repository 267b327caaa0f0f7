package integration_test

import (
	"os"

	"github.com/tenure-go/tenure/integration/internal/build"
)

// slowDisks returns the name of the fault. It is chosen even if it has no effect, so that "make chaos" can repeat the
// faults of any seed.
func slowDisks() string {
	if !canSlowDisks() {
		return "disks are unchanged (slow only in make chaos)"
	}
	return "disks are slow"
}

// canSlowDisks reports whether etcd is built with slowDiskEdits. They change a package that nearly all others import,
// so etcd and Tenure are compiled once more. Only "make chaos" takes that time.
func canSlowDisks() bool { return os.Getenv("TENURE_CHAOS") != "" }

// slowDiskEdits makes etcd wait before each WAL sync. The file "slow" in the etcd node's directory holds the duration.
func slowDiskEdits() []build.Edit {
	edit := build.Edit{Module: "go.etcd.io/etcd/client/pkg/v3", Package: "fileutil", File: "sync_linux.go"}
	imports, sync := edit, edit
	imports.Old, imports.New = `import (`, "import (\n\t\"path/filepath\"\n\t\"time\""
	sync.Old = `	return syscall.Fdatasync(int(f.Fd()))`
	sync.New = `	folder := filepath.Dir(filepath.Dir(filepath.Dir(f.Name())))
	if text, err := os.ReadFile(filepath.Join(folder, "slow")); err == nil {
		if wait, err := time.ParseDuration(string(text)); err == nil {
			time.Sleep(wait) // This runs in etcd, where no test can signal it.
		}
	}
` + sync.Old
	return []build.Edit{imports, sync}
}
