package operatorcmd

import (
	"fmt"

	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin/edit"
)

// checkResumable returns an error if a partition would miss events, because its stream has gone back and its checkpoint
// has not. Once the stream has grown past the checkpoint again, the next owner would notice nothing. See also
// [checkNotLost].
func (s *operation) checkResumable(before *groups.Snapshot, partitions []string) error {
	if s.flags.force {
		return nil
	}

	for _, id := range partitions {
		if err := checkNotLost(before, id); err != nil {
			return err
		}

		if !edit.NeedsTruncate(before, id) {
			continue
		}

		// If the operator has answered the pause with a reset, the position refers to the new events.
		if before.Checkpoints.Get(id).State.Reset {
			pausedAt, err := s.store.PausedAt(s.bounded, s.group, id)
			if err != nil {
				return fmt.Errorf("read the pause: %w", err)
			}

			if before.Written[id] > pausedAt {
				continue
			}
		}

		return &problem.Error{
			What: fmt.Sprintf("nothing was resumed: partition %s would miss new events, because its stream has gone back "+
				"to sequence number %s or earlier, and its checkpoint has not", id, before.Controls.Paused[id].Survived),
			Do: advice.Run("If the stream has lost nothing, add --force. Otherwise, with N as the last event that has "+
				"survived, first run:", "tenure checkpoint truncate", s.group.String(), id).With("--after", "N"),
		}
	}

	return nil
}
