package main

import (
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/integration/testkit/jsondocs"
)

func TestJSON_FieldsAreDocumented(t *testing.T) {
	t.Parallel()
	page := jsondocs.Read(t, "../../docs/json.md")

	headings := map[reflect.Type]string{
		reflect.TypeFor[groupDetails]():       "GroupDetails",
		reflect.TypeFor[partitionDetails]():   "PartitionDetails",
		reflect.TypeFor[memberDetails]():      "MemberDetails",
		reflect.TypeFor[skippedEvent]():       "SkippedEvent",
		reflect.TypeFor[inspect.Group]():      "Group",
		reflect.TypeFor[inspect.Partition]():  "Partition",
		reflect.TypeFor[inspect.Checkpoint](): "Checkpoint",
		reflect.TypeFor[inspect.Condition]():  "Condition",
		reflect.TypeFor[inspect.Control]():    "Control",
		reflect.TypeFor[inspect.Load]():       "Load",
		reflect.TypeFor[inspect.Move]():       "Move",
		reflect.TypeFor[inspect.MemberView](): "Member",
		reflect.TypeFor[inspect.Change]():     "Change",
		reflect.TypeFor[advice.Advice]():      "Step",
		reflect.TypeFor[inspect.Finding]():    "Finding",
	}

	page.Require(t, headings)

	// The page has no other section, except those that the packages consume and transfer check.
	require.ElementsMatch(t, slices.AppendSeq([]string{"", "Event", "Line"}, maps.Values(headings)),
		slices.Collect(maps.Keys(page)))
}

func TestJSON_CommandsAreDocumented(t *testing.T) {
	t.Parallel()
	overview := jsondocs.Read(t, "../../docs/json.md")[""]

	var visit func(*cobra.Command)
	visit = func(command *cobra.Command) {
		hasJSON := command.Flags().ShorthandLookup("o") != nil
		require.Equal(t, hasJSON, strings.Contains(overview, "`"+command.CommandPath()+" -o json`"), command.CommandPath())

		for _, below := range command.Commands() {
			visit(below)
		}
	}

	visit((&app{lookup: func(string) (string, bool) { return "", false }}).rootCommand())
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
