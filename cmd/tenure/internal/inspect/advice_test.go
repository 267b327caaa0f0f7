package inspect

import (
	"strconv"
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

func TestFindings_CommandsNameTheListedPartitions(t *testing.T) {
	t.Parallel()

	// Ten partitions fail in the same way.
	s := failingOn(groups.Failure{})
	for i := range 10 {
		s.Ownerships[strconv.Itoa(i)] = tenure.Ownership{OwnerID: "b"}
		s.Failures[strconv.Itoa(i)] = groups.Failure{OwnerID: "b", Count: 2, Error: "exit status 1\nno database"}
	}

	v := New(s)
	found := v.partitionFindings(v.Partitions, nil, time.Now(), false)

	require.Len(t, found, 1)
	require.Equal(t, "partitions 0 1 2 3 4 5 6 7 and 2 more are failing: exit status 1", found[0].What)
	require.Equal(t, "tenure partition retry local/orders/billing 0 1 2 3 4 5 6 7", found[0].Do[0].Command)
	require.Equal(t, "tenure partition show local/orders/billing 0", found[0].Do[1].Command)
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
