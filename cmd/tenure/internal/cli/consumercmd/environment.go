package consumercmd

import (
	"slices"
	"strings"

	"github.com/tenure-go/tenure/internal/etcd/connect"
)

// deploymentFlags returns the flags of run and consume that can be set through the same environment variables as in Go
// programs. The chart uses these variables, so it does not need to know which program it runs.
func deploymentFlags() []string { return []string{"owner-id", "ttl", "drain-timeout", "metrics-addr"} }

// withoutDeployment removes the variables for [deploymentFlags]. Otherwise a worker that uses Tenure itself would
// inherit this process's owner ID and port.
func withoutDeployment(environment []string) []string {
	return slices.DeleteFunc(environment, func(variable string) bool {
		return slices.ContainsFunc(deploymentFlags(), func(flag string) bool {
			return strings.HasPrefix(variable, connect.Variables(flag)[0]+"=")
		})
	})
}

// withoutPasswords removes the variables that contain etcd's password. Workers do not need it, and might write their
// environment to a log or a crash report.
func withoutPasswords(environment []string) []string {
	return slices.DeleteFunc(environment, func(variable string) bool {
		name, value, _ := strings.Cut(variable, "=")
		isUserWithPassword := slices.Contains(connect.Variables("user"), name) && strings.Contains(value, ":")
		return slices.Contains(connect.Variables("password"), name) || isUserWithPassword
	})
}
