package e2e

import (
	"crypto/x509"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cli/rootcmd"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/internal/etcd/connect"
)

// commandLine returns a command's name, and a value for each of its arguments.
func commandLine(of *cobra.Command, values map[string]string) []string {
	words := strings.Fields(of.CommandPath())[1:]
	if of.Name() == "serve" { // Its program is optional.
		return words
	}
	beforeFlags, _, _ := strings.Cut(of.Use, " --")
	for _, name := range strings.Fields(beforeFlags)[1:] {
		words = append(words, values[strings.Trim(name, "[].")])
	}
	return words
}

// No command reveals a secret that was passed instead of a file or an address, in any flag or variable. The error names
// the setting that must be a file.
func TestSecrets_NotShownWhenMisplaced(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes seconds of CPU time.
	t.Parallel()
	folder := t.TempDir()
	_, err := transport.SelfCert(zap.NewNop(), folder, []string{"127.0.0.1:0"}, 1, x509.ExtKeyUsageClientAuth)
	require.NoError(t, err)
	cert, key := filepath.Join(folder, "cert.pem"), filepath.Join(folder, "key.pem")
	const part = "b3Blbi1zZXNhbWU" // of each secret. They are made up.
	secrets := []string{
		part, "Endpoint=sb://shop/;SharedAccessKeyName=n;SharedAccessKey=" + part,
		"-----BEGIN PRIVATE KEY-----\n" + part + "\n" + part + "\n-----END PRIVATE KEY-----\n",
	}
	requires := map[string][]string{ // by flag or command
		"cert": {"--key", key}, "key": {"--cert", cert}, "password-file": {"--user", "ann"},
		"consume": {"--group", "orders/billing"}, "run": {"--group", "orders/billing", "--partitions", "1", "--", "true"},
		"monitor": {"--metrics-addr", "127.0.0.1:0"}, "serve": {"--", "true"},
		"account-key-file": {"--blob-listen", "127.0.0.1:0"},
	}
	names := map[string]string{"GROUP": "orders/billing", "PARTITION": "0", "MEMBER": "a", "FILE": cert}
	reported := make(map[string]bool)
	try := func(of *cobra.Command, setting string, environment map[string]string, args ...string) {
		all := append(commandLine(of, names), "--endpoints=127.0.0.1:1", "--dial-timeout=1ms", "--log-level=debug")
		if all = append(all, args...); !slices.Contains(args, "--blob-listen") { // It excludes a program.
			all = append(all, requires[of.Name()]...)
		}
		r := command(t, environment, all...)
		require.NotContains(t, r.stdout+r.stderr, part, "%s of %s", setting, of.CommandPath())
		if strings.Contains(r.stderr, setting+" must be the path of a file. Its value is not shown") {
			reported[setting] = true
		}
	}
	hub := map[string]string{"EVENTHUB_CONNECTION_STRING": connectionString}
	files := map[string]bool{"EVENTHUB_CONNECTION_STRING_FILE": true}
	for _, of := range commandsOf(rootcmd.New(&cli.App{Lookup: os.LookupEnv})) {
		of.InheritedFlags() // adds them to those of the command
		of.Flags().VisitAll(func(flag *pflag.Flag) {
			if flag.Name == "dev-dir" { // Each name is valid, because --dev creates the folder.
				return
			}
			kind, _ := pflag.UnquoteUsage(flag)
			if kind == "file" {
				files["--"+flag.Name] = true
			}
			for _, secret := range secrets {
				if kind != "file" && kind != "directory" && !strings.Contains(secret, "SharedAccessKey") {
					continue // Nobody can tell a password from a name.
				}
				try(of, "--"+flag.Name, hub, append(requires[flag.Name], "--"+flag.Name+"="+secret)...)
				try(of, "--"+flag.Name, hub, append(requires[flag.Name], "--"+flag.Name+"="+secret, "--log-format=json")...)
				if of.Root().PersistentFlags().Lookup(flag.Name) == nil {
					continue
				}
				for _, variable := range connect.Variables(flag.Name) {
					environment := maps.Clone(hub)
					environment[variable] = secret
					try(of, variable, environment, requires[flag.Name]...)
					files[variable] = kind == "file"
				}
			}
		})
		for _, secret := range secrets {
			try(of, "EVENTHUB_CONNECTION_STRING_FILE", map[string]string{"EVENTHUB_CONNECTION_STRING_FILE": secret})
		}
	}
	maps.DeleteFunc(files, func(_ string, is bool) bool { return !is })
	require.Equal(t, files, reported)
}

// commandsOf returns the commands without subcommands, except for those that start an etcd or have no flags.
func commandsOf(parent *cobra.Command) (all []*cobra.Command) {
	for _, child := range parent.Commands() {
		if child.HasSubCommands() {
			all = append(all, commandsOf(child)...)
		} else if child.Runnable() && !slices.Contains([]string{"demo", "dev", cli.DevEtcdName, "man"}, child.Name()) {
			all = append(all, child)
		}
	}
	return all
}
