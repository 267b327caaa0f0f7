package operatorcmd

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/consume"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
)

// This file is how an import treats a line whose number and offset name different events. The readers of hubs and files
// resume at the offset, so such a line would show as lag, but replay nothing.

// dropStaleOffsets makes each export of a stored checkpoint whose number was edited a handwritten line without an
// offset.
func (s *groupScope) dropStaleOffsets(now *groups.Snapshot, targets []target) {
	var edited []string
	for i := range targets {
		line := &targets[i].Checkpoint
		if hasEditedNumber(*line, now.Checkpoints.Get(line.PartitionID)) {
			line.Position = line.Position.WithOffset("")
			line.LastModifiedTime = time.Time{}
			edited = append(edited, line.PartitionID)
		}
	}

	if len(edited) > 0 {
		s.Notef("ignoring the offsets of the partitions whose sequence_number was edited: %s", inspect.Some(edited, 8))
	}
}

// hasEditedNumber reports whether a line is the export of the stored checkpoint, with another number.
func hasEditedNumber(line, stored tenure.Checkpoint) bool {
	// The offset alone proves nothing. If the events of a page share its cursor, an older backup has the same offset.
	isExport := !line.LastModifiedTime.IsZero() && line.LastModifiedTime.Equal(stored.LastModifiedTime)
	resumesAtOffset := record.IsHub(line.Group) || consume.HasFileOffset(line.Position)
	if !isExport || !resumesAtOffset || !hasBothFields(line.Position) {
		return false
	}

	return line.Position.Offset() == stored.Position.Offset() && !isSameEvent(line.Position, stored.Position)
}

// refuseContradictions returns an error if the stream shows that the number and the offset of a line name different
// events. lines has the checkpoints of the targets as the file states them.
func (s *groupScope) refuseContradictions(
	stream consume.Stream, now *groups.Snapshot, lines []tenure.Checkpoint, targets []target,
) error {
	isRefused := make([]bool, len(lines))
	var unchecked atomic.Int64

	err := s.queryPartitions(idsOf(targets), func(ctx context.Context, i int, id string) (err error) {
		at := lines[i].Position
		if !hasBothFields(at) || isSameEvent(at, now.Checkpoints.Get(id).Position) || hasNewOffset(targets[i], at) {
			return nil
		}

		// If another program keeps us from reading the hub, a backup must still be restored.
		isRefused[i], err = stream.Contradicts(ctx, lines[i])
		if errors.Is(err, consume.ErrLinkOwned) {
			unchecked.Add(1)
			return nil
		}

		return err
	})
	if err != nil {
		return err
	}

	if n := unchecked.Load(); n > 0 {
		s.Log.Warn("offsets were not compared with sequence numbers, because the event hub has an exclusive reader",
			zap.Int64("partitions", n))
	}

	var refused []string
	for i, line := range lines {
		if isRefused[i] {
			refused = append(refused, fmt.Sprintf("%s (%s)", line.PartitionID, inspect.FormatPosition(line.Position)))
		}
	}

	if len(refused) == 0 {
		return nil
	}

	return problem.Misuse(
		"nothing was changed: sequence_number and offset name different events in the lines of partitions: "+
			inspect.SomeTexts(refused, 8),
		"To resume after sequence_number, remove the offset from those lines, and run the command again. If only the "+
			"offset is right, correct sequence_number.")
}

// hasNewOffset reports whether a target has replaced the offset of its line, or needs none. An edited number past the
// end of the stream has found no offset.
func hasNewOffset(t target, line tenure.Position) bool {
	next := t.Checkpoint.Position
	isFound := next.Offset() != "" || next.SequenceNumber() < 0

	return isFound && next.Offset() != line.Offset()
}

func hasBothFields(at tenure.Position) bool { return at.HasSequenceNumber() && at.Offset() != "" }

func isSameEvent(a, b tenure.Position) bool { return a.WithGeneration("") == b.WithGeneration("") }
