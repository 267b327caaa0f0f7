package e2e

import (
	"io"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cli/rootcmd"
)

func TestValues_ListsRefusePunctuation(t *testing.T) {
	t.Parallel()

	for list, words := range map[string]string{
		`["eu","us"]`:                 "is an array",
		"[\n  \"eu\",\n  \"us\"\n]\n": "is an array",
		"{eu,us}":                     "is an array",
		"{}":                          "is an array",
		`["eu"]`:                      "is an array",
		`['eu']`:                      "is an array",
		`[eu, us]`:                    "is an array",
		`[0,1]`:                       "is an array",
		`[]`:                          "is an array",
		"eu\n\"us\"\nasia":            "has quotation marks around entry 2",
		`"eu,us"`:                     "has quotation marks around its value",
	} {
		command(t, nil, "run", "--group", "a/b", "--partition-ids", list, "--", "true").
			require(t, exitUsage, "--partition-ids "+words)
	}
}

func TestValues_ListsKeepOrdinaryEntries(t *testing.T) {
	t.Parallel()

	// "tenure version" has only this list, and does not use it.
	for list, want := range map[string][]string{
		"eu\n  \nus\r\n":    {"eu", "us"},
		"eu us":             {"eu us"},
		"{1a},{2b}":         {"{1a}", "{2b}"},
		"[draft],[old]":     {"[draft]", "[old]"},
		"[::1]:1,o'neill:1": {"[::1]:1", "o'neill:1"},
	} {
		a, _, err := prepared(t, nil, "--endpoints", list)
		require.NoError(t, err)
		require.Equal(t, want, a.Etcd.Endpoints)
	}
}

func TestValues_IntegersAreDecimal(t *testing.T) {
	t.Parallel()

	unset := func(string) (string, bool) { return "", false }
	commands := []*cobra.Command{rootcmd.New(&cli.App{Stdout: io.Discard, Stderr: io.Discard, Lookup: unset})}
	checked := 0

	for i := 0; i < len(commands); i++ {
		commands = append(commands, commands[i].Commands()...)
		commands[i].Flags().VisitAll(func(flag *pflag.Flag) {
			// Only integers turn these digits into another number.
			if flag.Value.Set("010") == nil && flag.Value.String() != "010" {
				require.Equal(t, "10", flag.Value.String(), flag.Name)
				require.Error(t, flag.Value.Set("0x10"), flag.Name)
				checked++
			}
		})
	}

	require.NotZero(t, checked)
}

// With --cacert "$UNSET", we would connect without TLS, and with an empty --connection-string-file as the machine.
func TestValues_PathsMustNotBeEmpty(t *testing.T) {
	t.Parallel()

	for _, flag := range []string{"--cacert", "--cert", "--key", "--password-file"} {
		_, _, err := prepared(t, map[string]string{"TENURE_CACERT": "ca.pem"}, flag, "")
		require.ErrorContains(t, err, flag+" must not be empty")
	}

	command(t, nil, "peek", "--group", "orders/support", "--connection-string-file", "").
		require(t, exitUsage, "--connection-string-file must not be empty")
}
