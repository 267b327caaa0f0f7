package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// For a mistyped name, commands list the names that exist, write nothing, and exit with a distinct status.
func TestCommands_ReportUnknownNames(t *testing.T) {
	t.Parallel()
	s := see(t)
	before, err := s.client.Get(t.Context(), "x")
	require.NoError(t, err)
	for args, words := range map[string][]string{
		"group show order/billing":       {`no group "local/order/billing"`, "mean local/orders/billing?"},
		"group show x":                   {"namespace/hub/group", "tenure group list"},
		"group lsit":                     {`there is no command "group lsit"`, "Did you mean list?"},
		"member show orders/billing pod": {`no member "pod" in local/orders/billing`, "pod-2 or pod-3"},
		"partition show orders/billing 12": {
			`there is no partition "12" in local/orders`, "\n  To list the partitions:",
		},
		"checkpoint show orders/billing 2":     {"Did you mean list?"},
		"partition list":                       {"tenure partition list takes GROUP", "--help"},
		"member list orders/billing -o xml":    {`--output is "xml"`, "table or json"},
		"partition list orders/billing -o xml": {`--output is "xml"`, "table, wide or json"},
		"member drain orders/billing pod-4": {
			`there is no member "pod-4" in local/orders`, "\n  To list the members:",
		},
		"member drain orders/billing pud-2":                {`there is no member "pud-2"`, "Did you mean pod-2"},
		"member undrain orders/billing pod-2":              {"Did you mean uncordon?"},
		"partition move orders/billing 1":                  {"Did you mean pin or release?"},
		"partition remov orders/billing 1":                 {"  See:\n    tenure partition --help"},
		"member cordon orders/billing pod-4":               {"pod-4"},
		"member uncordon orders/billing pod-4":             {"pod-4"},
		"member drain orders/billing pod-2 --for 1ms":      {"--for must be at least 1s, not 1ms"},
		"partition pause orders/billing 12":                {"12"},
		"partition pause orders/billing":                   {"either partitions or --all"},
		"partition resume orders/billing 4 --all":          {"either partitions or --all"},
		"partition resume orders/billing 12":               {"12"},
		"partition pin orders/billing 1":                   {"--to is missing", "tenure member list local/orders/billing"},
		"partition pin orders/billing 1 12 --to pod-4":     {`"12"`, `"pod-4"`},
		"partition release orders/billing 12":              {"12"},
		"partition release orders/billing 10":              {"an SDK client owns these", "10", "--force"},
		"partition release orders/billing 1 --timeout -1s": {"--timeout must be at least 0"},
	} {
		r := s.command(strings.Fields(args)...)
		r.require(t, exitUsage, words...)
		require.Empty(t, r.stdout, args)
	}
	after, err := s.client.Get(t.Context(), "x")
	require.NoError(t, err)
	require.Equal(t, before.Header.Revision, after.Header.Revision)
}

// The name of an event hub's group can omit the namespace if it is unique. Groups in the namespace local come first.
func TestGroupNames_UniqueNameMayOmitNamespace(t *testing.T) {
	t.Parallel()
	s := see(t)
	r := s.command("partition", "list", "Orders/$Default")
	r.require(t, exitOK, "using group ns.servicebus.windows.net/orders/$default for Orders/$Default\n")
	require.Equal(t, s.command("partition", "list", "ns.servicebus.windows.net/orders/$default").stdout, r.stdout)
	s.put("/tenure/v1/other.servicebus.windows.net/orders/$default/ownership/0", `{"owner_id":"c"}`)
	s.command("partition", "list", "orders/$default").require(t, exitUsage, "there are 2 groups orders/$default",
		"Use the full name: ns.servicebus.windows.net/orders/$default other.servicebus.windows.net/orders/$default")
	s.put("/tenure/v1/ns.servicebus.windows.net/orders/billing/ownership/0", `{"owner_id":"c"}`)
	r = s.command("group", "show", "orders/billing")
	r.require(t, exitOK)
	require.Contains(t, r.stdout, "group local/orders/billing ")
	require.Empty(t, r.stderr)
}

func TestGroupNames_ExactSpellingComesFirst(t *testing.T) {
	t.Parallel()
	s := newSituation(t)

	// A library has created a group with capitals and a port. Its short name finds it.
	const exact, folded = "broker:9092/OrderEvents/billing", "broker/orderevents/billing"
	s.records.put("/tenure/v1/"+exact+"/checkpoint/0", `{"sequence_number":812}`)
	require.Contains(t, s.output("checkpoint export OrderEvents/billing"), `"sequence_number":812`)

	// Another group has the case-folded name. The command and the monitor tell them apart.
	s.records.put("/tenure/v1/"+folded+"/checkpoint/0", `{"sequence_number":7}`)
	require.Contains(t, s.output("checkpoint export "+exact), `"sequence_number":812`)
	require.Contains(t, s.output("checkpoint export "+folded), `"sequence_number":7`)

	address := etcdtest.FreeAddress(t)
	onTerminal(t, "monitor", "--endpoints", s.fleet.endpoints, "--metrics-addr", address)
	awaitBody(t, "http://"+address+"/state?partition=0&group="+exact, `"sequence_number":812`)
	awaitBody(t, "http://"+address+"/state?partition=0&group="+folded, `"sequence_number":7`)
	awaitBody(t, "http://"+address+"/state?group=BROKER/orderevents/billing", `"moved":{"group":"`+folded+`"}`)
}

func TestGroupNames_ImportKeepsSpelling(t *testing.T) {
	t.Parallel()
	s := see(t)
	importLine := func(group string) result {
		file := filepath.Join(t.TempDir(), "line")
		require.NoError(t, os.WriteFile(file, []byte(`{"group":"`+group+`","partition":"0","sequence_number":7}`), 0o600))
		return s.command("checkpoint", "import", group, file)
	}

	// An import creates a group with capitals.
	const group = "kafka-eu/OrderEvents/billing"
	importLine(group).require(t, exitOK, "as it is spelled")
	require.Contains(t, s.command("checkpoint", "export", group).stdout, group)

	// In Azure, no client would read such a group.
	importLine("ns.servicebus.windows.net/orders/$Default").require(t, exitUsage, "Nothing was changed")

	// Nor does an import create a second spelling of an emulator's group.
	importLine("localhost/orders/$default").require(t, exitOK)
	importLine("localhost:5672/orders/$Default").require(t, exitUsage, "Nothing was changed")
}

func TestGroupNames_ChangesSpareOtherSpelling(t *testing.T) {
	t.Parallel()
	s := see(t)
	const exact, folded = "broker:9093/a/b", "broker/a/b"
	s.put("/tenure/v1/"+exact+"/checkpoint/0", `{"sequence_number":812}`)
	s.put("/tenure/v1/"+folded+"/checkpoint/0", `{"sequence_number":7}`)

	// The file is of the group that the command line does not name.
	file := filepath.Join(t.TempDir(), "line")
	require.NoError(t, os.WriteFile(file, []byte(`{"group":"`+folded+`","partition":"0","sequence_number":999}`), 0o600))
	s.command("checkpoint", "import", exact, file).require(t, exitUsage, "Nothing was changed")

	// A repeated deletion finds only the other group.
	s.command("group", "delete", exact).require(t, exitOK)
	s.command("group", "delete", exact).require(t, exitUsage, "as it is stored")
	require.Contains(t, s.command("checkpoint", "export", folded).stdout, `"sequence_number":7`)
}

func TestGroupNames(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"Orders/Billing":             "local/Orders/Billing",
		"local/Orders/Billing":       "local/Orders/Billing",
		"NS.example/Orders/$Default": "ns.example/orders/$default",
		"a%2Fb/c d":                  "local/a%2Fb/c%20d",
	} {
		got, err := cli.ParseGroup(text)
		require.NoError(t, err)
		require.Equal(t, want, got.String())
	}
	for _, text := range []string{"", "orders", "a//b", "a/b/c/d", "%/b"} {
		_, err := cli.ParseGroup(text)
		require.Error(t, err, text)
	}

	// A shell removes $default from a copied name.
	const name = "ns.example/orders/"
	const hint = "A shell replaces $default unless the name is in single quotes: 'ns.example/orders/$default'"
	command(t, nil, "partition", "list", name, "--endpoints", "localhost:1").require(t, exitUsage, hint)
	command(t, nil, "run", "--group", name, "--partitions", "1", "--", "true").require(t, exitUsage, hint)
}

// Words with which other tools show an overview lead to "tenure group list", on the same etcd.
func TestCommands_SuggestGroupListForOverview(t *testing.T) {
	t.Parallel()

	for _, word := range []string{"status", "list", "ls", "ps", "get", "show", "describe", "info", "groups"} {
		command(t, nil, word, "--dev").require(t, exitUsage, `there is no command "`+word+`"`, "  tenure group list --dev\n")
	}
}

// Other tools' names for a command lead to that command, even if another command is spelled more like them.
func TestCommands_SuggestSynonyms(t *testing.T) {
	t.Parallel()

	for typed, meant := range map[string]string{
		"health":           "doctor",
		"watch":            "top",
		"lag":              "top",
		"ui":               "monitor",
		"dashboard":        "monitor",
		"group status":     "show",
		"member describe":  "show",
		"partition status": "show",
		"member ls":        "list",
	} {
		command(t, nil, strings.Fields(typed)...).require(t, exitUsage, "Did you mean "+meant+"?")
	}
}
