package integration_test

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
)

// laterThanEtcd lists the modules of which we need a later version than etcd does, each with the reason.
var laterThanEtcd = map[string]string{
	"github.com/prometheus/client_golang": "before 1.24, a panic in a collector ends the process",
	"github.com/prometheus/common":        "client_golang 1.24.1 requires it",
	"github.com/prometheus/procfs":        "client_golang 1.24.1 requires it",
	"go.yaml.in/yaml/v2":                  "client_golang 1.24.1 requires it",

	"github.com/golang-jwt/jwt/v5": "azcore 1.24.1 requires it",
	"go.yaml.in/yaml/v3":           "azcore 1.24.1 requires it",
}

// Each version in go.mod is a minimum for all programs that import Tenure, even if the libraries do not link the
// module. A later pflag, for example, changes the help texts of those programs.
func TestModule_RequiresVersionsOfEtcd(t *testing.T) {
	t.Parallel()

	ours := requirementsOf(t, "github.com/tenure-go/tenure")
	etcd := requirementsOf(t, "go.etcd.io/etcd/server/v3")
	require.Contains(t, etcd, "github.com/spf13/pflag")

	for module, version := range ours {
		switch {
		case laterThanEtcd[module] != "":
			assert.NotEqual(t, etcd[module], version, "etcd has caught up: remove %s from laterThanEtcd", module)
		case etcd[module] != "":
			assert.Equal(t, etcd[module], version, "require etcd's version of %s, or add it to laterThanEtcd", module)
		}
	}
}

// requirementsOf returns the versions in a module's go.mod, by module path.
func requirementsOf(t *testing.T, module string) map[string]string {
	t.Helper()

	path, err := testkit.Command("go", "list", "-m", "-f", "{{.GoMod}}", module).Output()
	require.NoError(t, err)

	text, err := testkit.Command("go", "mod", "edit", "-json", strings.TrimSpace(string(path))).Output()
	require.NoError(t, err)

	var file struct {
		Require []struct{ Path, Version string }
	}
	require.NoError(t, json.Unmarshal(text, &file))

	versions := make(map[string]string)
	for _, required := range file.Require {
		versions[required.Path] = required.Version
	}

	return versions
}
