package inspect

import (
	"slices"
	"time"

	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/internal/record/ledger"
)

// restoreShown is how long findings keep reporting a change to a consumer's database. The rewind itself may take only
// seconds.
const restoreShown = 24 * time.Hour

// restoreFindings returns the findings about databases that were missing events covered by the checkpoints.
func (v *View) restoreFindings(now time.Time) (all []Finding) {
	var rewound, missing []string
	for id, c := range v.Snapshot.Checkpoints.All() {
		text := c.State.Ledger
		if text == "" {
			continue
		}

		summary, _ := ledger.Decode(text)
		if now.Sub(summary.Rewound) < restoreShown {
			rewound = append(rewound, id)
		}

		if now.Sub(summary.Missing) < restoreShown {
			missing = append(missing, id)
		}
	}

	slices.SortFunc(rewound, Natural)
	slices.SortFunc(missing, Natural)

	group := v.Summary.Group
	if len(missing) > 0 {
		all = append(all, Finding{
			Severity: Warning,
			About:    group,
			What: "the database had no record of earlier events within the last day, and these partitions " +
				"continued at their checkpoints: " + Some(missing, maxNamed),
			Do: steps(advice.Run("That is expected after a reset onto a copy of the data. If it lacks the earlier events:",
				"tenure checkpoint reset", v.Summary.Name).With("--all", "--to", "earliest", "--force")),
		})
	}

	if len(rewound) > 0 {
		all = append(all, Finding{
			Severity: Note,
			About:    group,
			What: "the database has lost events within the last day, as after a restore, and these partitions " +
				"were rewound: " + Some(rewound, maxNamed),
			Do: Say("Their owners apply the lost events again. The log has the positions, and reports events that have " +
				"expired."),
		})
	}

	return all
}
