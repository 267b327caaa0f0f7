package inspect

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/internal/groups"
)

func TestAdvise_ContinuesCommandBetweenArguments(t *testing.T) {
	t.Parallel()

	step := advice.Run("If it hangs:", "tenure partition release", "a/b", "-1", "north and south").With("--force")
	for width, want := range map[int]string{
		0: ` If it hangs:
   tenure partition release --force --dev -- a/b -1 'north and south'
`,
		36: ` If it hangs:
   tenure partition release \
     --force --dev -- a/b -1 \
     'north and south'
`,
	} {
		page := Page{Width: width, Connection: []string{"--dev"}}
		page.Advise(1, step)
		require.Equal(t, want, page.String())
	}
}

func TestAdvise_AddsConnectionOnlyWhereItIsUnderstood(t *testing.T) {
	t.Parallel()

	page := Page{Connection: []string{"--dev"}}
	page.Advise(0, EtcdStatus())
	page.Advise(0, advice.Help("See:", "tenure peek"))

	require.NotContains(t, page.String(), "--dev")
}

// findingOfMany returns the only finding about partitions 0 to n-1, which all have the same failure record.
func findingOfMany(t *testing.T, n int, failure groups.Failure) Finding {
	t.Helper()

	s := failingOn(failure)
	for i := range n {
		s.Ownerships.Put(strconv.Itoa(i), tenure.Ownership{OwnerID: "b"})
		s.Failures[strconv.Itoa(i)] = failure
	}

	v := New(s)
	found := v.partitionFindings(v.Partitions(), nil, time.Now(), false)
	require.Len(t, found, 1)

	return found[0]
}

func TestFindings_CommandNamesAllPartitions(t *testing.T) {
	t.Parallel()

	found := findingOfMany(t, 10, groups.Failure{OwnerID: "b", Count: 2, Error: "exit status 1\nno database"})

	require.Equal(t, "partitions 0 1 2 3 4 5 6 7 and 2 more are failing: exit status 1", found.What)
	require.Equal(t, "tenure partition retry local/orders/billing 0 1 2 3 4 5 6 7 8 9", found.Do[0].Command)
	require.Equal(t, "tenure partition show local/orders/billing 0", found.Do[1].Command)
}

func TestFindings_OmitRetryOfTooManyPartitions(t *testing.T) {
	t.Parallel()

	found := findingOfMany(t, 67, groups.Failure{OwnerID: "b", Count: 2, Error: "no database"})

	require.Equal(t, Say("They are retried automatically, by default with a backoff of up to a minute."), found.Do)
}

// Hung handlers need an operator, so the step stays, but without a command that would restart only some of them.
func TestFindings_PointToHelpForTooManyPartitions(t *testing.T) {
	t.Parallel()

	found := findingOfMany(t, 67, groups.Failure{OwnerID: "b", Seconds: 50})

	require.Contains(t, found.Do[0].Text, "since the last checkpoint (too many partitions to name here):")
	require.Equal(t, "tenure partition release --help", found.Do[0].Command)
}

func TestFindings_MentionNoEventsForHandlerWithoutThem(t *testing.T) {
	t.Parallel()

	// A plain handler without a checkpoint fails.
	s := failingOn(groups.Failure{OwnerID: "b", Count: 2, Error: "no database"})
	v := New(s)
	require.Equal(t, "[To retry immediately:\n  tenure partition retry local/orders/billing 7]",
		fmt.Sprint(v.Of(v.at(0), time.Now())[0].Do))

	// With a checkpoint, it may have events, but we cannot tell what becomes of them.
	s.Checkpoints = groups.TableOf(map[string]tenure.Checkpoint{"7": {Position: tenure.At(41)}})
	v = New(s)
	do := fmt.Sprint(v.Of(v.at(0), time.Now())[0].Do)
	require.Contains(t, do, "tenure event skip --help")
	require.NotContains(t, do, "not lost")
}

func TestUnknown_DependsOnCheckpointsAndStream(t *testing.T) {
	t.Parallel()

	s := failingOn(groups.Failure{})
	s.Failures = nil
	shown := func() string {
		var lines []string
		for _, step := range New(s).Unknown() {
			lines = append(lines, step.String())
		}

		return strings.Join(lines, "\n")
	}

	// A group without checkpoints may have no stream to lag behind.
	require.Empty(t, shown())

	s.Checkpoints = groups.TableOf(map[string]tenure.Checkpoint{"7": {Position: tenure.At(41)}})
	require.Equal(t, "Lag: unknown.", shown())

	// The command can ask an event hub, even about a group that has never checkpointed.
	s.Checkpoints = groups.Table[tenure.Checkpoint]{}
	s.Group.Namespace = "ns.servicebus.windows.net"
	require.Equal(t, "Lag: unknown. To ask the event hub:\n"+
		"  tenure partition list ns.servicebus.windows.net/orders/billing --source eventhubs", shown())
}

func TestPage_ReportsMoveOnlyFromAnotherOwner(t *testing.T) {
	t.Parallel()

	shown := func(o tenure.Ownership) string {
		s := failingOn(groups.Failure{})
		s.Ownerships.Put("7", o)
		v := New(s)

		var page Page
		page.Partition(v, v.at(0), time.Now())

		return page.String()
	}

	require.Contains(t, shown(tenure.Ownership{OwnerID: "b", PreviousOwner: "a", Reason: "released by a"}),
		"It moved to b: released by a.")
	require.Contains(t, shown(tenure.Ownership{OwnerID: "b", Reason: "reclaimed after a lost lease"}),
		"It is owned by b: reclaimed after a lost lease.")
}

// If a command were wrapped like prose, a shell would run the partition ID at the start of the second line.
func TestPage_ContinuesCommandInOwnersError(t *testing.T) {
	t.Parallel()

	page := &Page{Width: 48}
	page.Linef("it has gone back, run: tenure checkpoint truncate local/a/b 'in/a. b.log' --after N. Then resume")

	require.Equal(t, `it has gone back, run:
  tenure checkpoint truncate local/a/b \
    'in/a. b.log' --after N
Then resume
`, page.String())
}
