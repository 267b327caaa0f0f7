package operatorcmd

import (
	"maps"
	"reflect"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/integration/testkit/jsondocs"
)

func TestJSON_FieldsAreDocumented(t *testing.T) {
	t.Parallel()
	page := jsondocs.Read(t, "../../../../../docs/json.md")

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
