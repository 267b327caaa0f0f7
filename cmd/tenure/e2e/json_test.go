package e2e

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cli/rootcmd"
	"github.com/tenure-go/tenure/integration/testkit/jsondocs"
)

func TestJSON_CommandsAreDocumented(t *testing.T) {
	t.Parallel()
	overview := jsondocs.Read(t, "../../../docs/json.md")[""]

	var visit func(*cobra.Command)
	visit = func(command *cobra.Command) {
		hasJSON := command.Flags().ShorthandLookup("o") != nil
		require.Equal(t, hasJSON, strings.Contains(overview, "`"+command.CommandPath()+" -o json`"), command.CommandPath())

		for _, below := range command.Commands() {
			visit(below)
		}
	}

	visit(rootcmd.New(&cli.App{Lookup: func(string) (string, bool) { return "", false }}))
}

func TestJSON_EmptyListsAreNotNull(t *testing.T) {
	t.Parallel()
	s := see(t)

	// The group is healthy, and has no checkpoints, controls or skipped events. Member b owns nothing.
	const group = "/tenure/v1/local/orders/healthy/"
	s.put(group+"planner/current", `{"owner_id":"a"}`)
	s.put(group+"ownership/0", `{"owner_id":"a"}`)
	for id, partitions := range map[string]string{"a": `["0"]`, "b": `[]`} {
		s.put(group+"member/"+id, `{"owner_id":"`+id+`"}`)
		s.put(group+"assignment/"+id, `{"partitions":`+partitions+`}`)
	}

	for args, want := range map[string]string{
		"group show orders/healthy":       `"findings": []`,
		"member show orders/healthy b":    `"partition_list": []`,
		"member list orders/healthy":      `"partitions": []`,
		"partition show orders/healthy 0": `"controls": []`,
		"checkpoint list orders/healthy":  "[]\n",
		"event list orders/healthy":       "[]\n",
		"group list --prefix /none":       "[]\n",
	} {
		printed := s.command(strings.Fields(args + " -o json")...).stdout
		require.Contains(t, printed, want, args)
		require.NotContains(t, printed, "null", args)
	}
}

func TestJSON_FinishedExcludesFailedParts(t *testing.T) {
	t.Parallel()
	s := see(t)

	const group = "/tenure/v1/local/invoices/may/"
	s.put(group+"control/kind", `{"kind":"job"}`)
	s.put(group+"control/partitions", `{"partitions":["eu","us"]}`)
	s.put(group+"control/finished/eu", `{}`)
	s.put(group+"control/finished/us", `{"failed":true}`)

	printed := s.command("group", "show", "invoices/may", "-o", "json").stdout
	require.Contains(t, printed, `"finished": 1,`)
	require.Contains(t, printed, `"failed": 1,`)
}
