package transfer

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
)

// line is a line of a file.
type line struct {
	Group            string    `json:"group"`
	Partition        string    `json:"partition"`
	SequenceNumber   *int64    `json:"sequence_number,omitzero"`
	Offset           *string   `json:"offset,omitzero"`
	OwnerID          string    `json:"owner_id,omitzero"`
	LastModifiedTime time.Time `json:"last_modified_time,omitzero"`
	Stream           string    `json:"stream,omitzero"`
	Finished         bool      `json:"finished,omitzero"`
	Ahead            string    `json:"ahead,omitzero"`
	Skips            int       `json:"skips,omitzero"`
	Blocked          bool      `json:"blocked,omitzero"`
	Ledger           string    `json:"ledger,omitzero"`
	Forget           string    `json:"forget,omitzero"`
	Reset            bool      `json:"reset,omitzero"`
}

// WriteLines writes the checkpoints of a snapshot, in the natural order of their partitions (2 before 10).
func WriteLines(w io.Writer, s *groups.Snapshot) error {
	out := bufio.NewWriter(w)
	encoder := jsontext.NewEncoder(screen.Escaping(out))

	for _, id := range inspect.Sorted(s.Checkpoints) {
		c := s.Checkpoints[id]
		l := line{
			Group:            s.Group.String(),
			Partition:        id,
			SequenceNumber:   record.NullableNumber(c.Position),
			Offset:           record.NullableOffset(c),
			OwnerID:          c.OwnerID,
			LastModifiedTime: c.LastModifiedTime,
			Stream:           c.Position.Generation(),
			Finished:         c.State.Finished,
			Ahead:            c.State.Ahead,
			Skips:            c.State.Skips,
			Blocked:          c.State.Blocked,
			Ledger:           c.State.Ledger,
			Forget:           c.State.Forget,
			Reset:            c.State.Reset,
		}

		if err := json.MarshalEncode(encoder, l, json.WithMarshalers(screen.Integers())); err != nil {
			return fmt.Errorf("write a checkpoint: %w", err)
		}
	}

	if err := out.Flush(); err != nil {
		return fmt.Errorf("write the checkpoints: %w", err)
	}

	return nil
}

// maxLine is the maximum length of a line in bytes. A record is at most 256 KiB, and JSON escaping expands a byte to at
// most six.
const maxLine = 2 << 20

// ReadLines reads the checkpoints in a file, which must all belong to the same group. If any lines are invalid, it
// returns no checkpoints and an error that lists up to twenty of them.
func ReadLines(r io.Reader) ([]tenure.Checkpoint, error) {
	const maxErrors = 20

	var all []tenure.Checkpoint
	var invalid []error
	lineOf := make(map[string]int) // by partition

	lines := bufio.NewScanner(r)
	lines.Buffer(nil, maxLine)

	number := 1
	for ; lines.Scan() && len(invalid) < maxErrors; number++ {
		if len(bytes.TrimSpace(lines.Bytes())) == 0 {
			continue
		}

		c, err := parse(lines.Bytes())
		switch {
		case err != nil:
		case len(all) > 0 && c.Group != all[0].Group:
			err = fmt.Errorf("it belongs to %s, not to %s", c.Group, all[0].Group)
		case lineOf[c.PartitionID] > 0:
			err = fmt.Errorf("partition %q is already in line %d", c.PartitionID, lineOf[c.PartitionID])
		}

		if err != nil {
			invalid = append(invalid, fmt.Errorf("line %d: %w", number, err))
			continue
		}

		lineOf[c.PartitionID] = number
		all = append(all, c)
	}

	if err := lines.Err(); err != nil {
		invalid = append(invalid, fmt.Errorf("line %d: %w", number, err))
	}

	if len(invalid) > 0 {
		return nil, errors.Join(invalid...)
	}

	return all, nil
}

// parse parses a line.
func parse(text []byte) (tenure.Checkpoint, error) {
	// Tools in languages with 64-bit integers may write large numbers without quotes.
	eitherForm := json.UnmarshalFunc(func(value []byte, n *int64) error {
		var ok bool
		*n, ok = record.ParseInteger(string(bytes.Trim(value, `"`)))
		if !ok {
			return errors.New("not a decimal 64-bit integer")
		}

		return nil
	})

	var l line
	if err := json.Unmarshal(text, &l, json.RejectUnknownMembers(true), json.WithUnmarshalers(eitherForm)); err != nil {
		return tenure.Checkpoint{}, fmt.Errorf("not a checkpoint: %w", err)
	}

	group, err := tenure.ParseGroup(l.Group)
	switch {
	case err != nil:
		return tenure.Checkpoint{}, fmt.Errorf("not a checkpoint: %w", err)
	case l.Partition == "":
		return tenure.Checkpoint{}, errors.New("partition is missing")
	}

	c := tenure.Checkpoint{
		Group:       group,
		PartitionID: l.Partition,
		OwnerID:     l.OwnerID,
		Position:    tenure.Position{}.WithGeneration(l.Stream),
		State: tenure.CheckpointState{
			Finished: l.Finished, Ahead: l.Ahead, Skips: l.Skips, Blocked: l.Blocked,
			Ledger: l.Ledger, Forget: l.Forget, Reset: l.Reset,
		},
	}
	c = record.WithNullable(c, l.SequenceNumber, l.Offset)
	c = record.CleanCheckpoint(c)

	if !record.HasPosition(c) {
		return tenure.Checkpoint{}, errors.New("it has neither sequence_number nor offset")
	}

	return c, nil
}
