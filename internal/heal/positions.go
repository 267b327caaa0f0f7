package heal

import (
	"encoding/json"
	"fmt"
	"strconv"
	"unicode/utf16"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/loglimit"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/redact"
)

// importLine has the fields of a line of "tenure checkpoint import" that make up a position.
type importLine struct {
	Group          string  `json:"group"`
	Partition      string  `json:"partition"`
	SequenceNumber *int64  `json:"sequence_number,omitzero"`
	Offset         *string `json:"offset,omitzero"`
	Generation     string  `json:"generation,omitzero"`
}

// LogPositions logs checkpoints that the process does not put back, so that they outlast it. Each entry has a line that
// "tenure checkpoint import" reads.
func LogPositions(log *zap.Logger, owned []Owned) {
	for _, o := range owned {
		// After an error, there is no position.
		if c, _, err := record.DecodeCheckpoint(o.Checkpoint); err == nil {
			c.Group, c.PartitionID = o.Group, o.PartitionID
			LogPosition(log, c)
		}
	}
}

// LogPosition is [LogPositions] for one checkpoint.
func LogPosition(log *zap.Logger, c tenure.Checkpoint) {
	log = loglimit.Off(log)

	line := string(record.Encode(importLine{
		Group: c.Group.String(), Partition: c.PartitionID, Generation: c.Position.Generation(),
		SequenceNumber: record.NullableNumber(c.Position), Offset: record.NullableOffset(c),
	}))

	// An offset can be a URL with a key. With a mask in its place, the line would be a wrong position.
	if redact.Text(line) != line {
		log.Error("position not logged, because it seems to contain a secret", zap.String("partition", c.PartitionID))
		return
	}

	log.Error("position that etcd may have lost", zap.Reflect("import", forGrep(line)),
		zap.String("remedy", "see "+runbook))
}

// forGrep escapes characters in the strings of a flat JSON object, so that the runbook can cut it out of a log. Braces
// would end the match. And slog's text format quotes the object as Go does, which the runbook can undo only if that has
// escaped nothing but quotation marks and backslashes.
func forGrep(object string) json.RawMessage {
	escaped := json.RawMessage("{")

	for _, r := range object[1 : len(object)-1] {
		if r != '{' && r != '}' && strconv.IsPrint(r) {
			escaped = append(escaped, string(r)...)
			continue
		}

		for _, unit := range utf16.AppendRune(nil, r) {
			escaped = fmt.Appendf(escaped, `\u%04x`, unit)
		}
	}

	return append(escaped, '}')
}
