package cli

import "os"

// DevEtcdName is the hidden command that runs the etcd of --dev.
const DevEtcdName = "dev-etcd"

// GuardName is the argument that makes this program run as tenure-guard. It is not a cobra command, since only "tenure
// run" uses it.
const GuardName = "worker-guard"

// ThisProgram returns the path of this program. If it is unknown, the error surfaces when the program is started.
func ThisProgram() string {
	path, _ := os.Executable()
	return path
}
