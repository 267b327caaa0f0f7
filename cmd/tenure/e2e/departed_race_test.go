package e2e

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// The command selects the partitions of a page once, and then needs many transactions to delete their checkpoints.
func TestCheckpointDelete_RemovedSparesChangesWithinPage(t *testing.T) {
	t.Parallel()

	type put struct{ key, value string }

	for name, change := range map[string][]put{
		"paused":    {{"control/pause/t199", `{}`}},
		"pinned":    {{"control/pin/t199", `{"owner_id":"pod-2"}`}},
		"abandoned": {{"control/abandoned", `{"partitions":["t199"],"counted":0}`}},
		"listed":    {{"control/partitions", `{"partitions":["0","1","10","11","2","3","4","5","t199"]}`}},
		"listed on a page, and claimed": {
			{"control/partitions/0", `{"partitions":["0","1","10","11","2","3","4","5","t199"]}`},
			{"control/partitions", `{"partitions":[],"pages":1}`},
			{"ownership/t199", `{"owner_id":"pod-2"}`},
		},
		"paused before an earlier batch fails": {
			{"control/pause/t199", `{}`},
			{"control/pause/t070-other", `{}`},
			{"control/partitions", `{"partitions":["0","1","10","11","2","3","4","5","other"]}`},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := see(t)
			s.putMany(billingKeys+"checkpoint/t%03d", 200, `{"sequence_number":1}`)

			// The change comes after the first transaction.
			r, err := s.runWith("checkpoint delete orders/billing --removed", func(noted string, _ func()) {
				if strings.HasPrefix(noted, "62 of 200 checkpoints deleted") {
					for _, p := range change {
						s.put(billingKeys+p.key, p.value)
					}
				}
			})

			require.NoError(t, err)
			r.require(t, exitOK, `meanwhile: "t199".`, "199 deleted")
			require.NotEmpty(t, s.stored(billingKeys+"checkpoint/t199"))
			require.Equal(t, 1, s.count(billingKeys+"checkpoint/t"))
		})
	}
}

func TestCheckpointDelete_RemovedFinishesWhileListChanges(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.putMany(billingKeys+"checkpoint/t%04d", 1000, `{"sequence_number":1}`)

	// Another client changes the list every few milliseconds, until the command has finished.
	finished := make(chan error, 1)
	go func() {
		_, err := s.runWith("checkpoint delete orders/billing --removed", func(string, func()) {})
		finished <- err
	}()

	for i := 0; len(finished) == 0; i++ {
		s.put(billingKeys+"control/partitions", fmt.Sprintf(`{"partitions":["0","1","10","11","2","3","4","5","n%d"]}`, i))

		// A writer that never rests could win each race.
		for range 10 {
			s.count(billingKeys + "member/")
		}
	}

	require.NoError(t, <-finished)
	require.Zero(t, s.count(billingKeys+"checkpoint/t"))
}

// The lines of spared partitions are already printed, and the suggested undo would move those partitions back. The
// operator can omit only the lines of those that the command names.
func TestCheckpointDelete_RemovedNamesAllThatItSpares(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.putMany(billingKeys+"checkpoint/t%03d", 200, `{"sequence_number":1}`)

	r, err := s.runWith("checkpoint delete orders/billing --removed", func(noted string, _ func()) {
		if strings.HasPrefix(noted, "62 of 200 checkpoints deleted") {
			s.putMany(billingKeys+"control/pause/t19%d", 10, `{}`)
		}
	})
	require.NoError(t, err)
	require.Equal(t, 10, s.count(billingKeys+"checkpoint/t"))

	for i := range 10 {
		if id := fmt.Sprintf("t19%d", i); strings.Contains(r.stdout, id) {
			require.Contains(t, r.stderr, `"`+id+`"`, "the undo has its line")
		}
	}
}
