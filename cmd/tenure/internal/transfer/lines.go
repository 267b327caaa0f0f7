package transfer

import (
	"bufio"
	"bytes"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
)

// line is a line of a file. The order of the embedded types is that of the fields.
type line struct {
	subject
	checkpointFields

	// The records of a part of a job. Result is omitted if it only repeats Finished.
	Result   *groups.Control  `json:"result,omitzero"`
	Attempts *groups.Attempts `json:"attempts,omitzero"`

	Kind    groups.Kind `json:"kind,omitzero"`
	Removed bool        `json:"removed,omitzero"`

	// Supersedes means that the line takes the place of the partition's earlier line. Any other repetition is an error:
	// if the outputs of two commands were in one file, we could not know which of them to undo.
	Supersedes bool `json:"supersedes,omitzero"`
}

// subject is the first fields of a line.
type subject struct {
	Group     string `json:"group"`
	Partition string `json:"partition"`
	Absent    bool   `json:"absent,omitzero"` // the partition has no checkpoint
}

// checkpointFields are the fields of a line that describe a checkpoint.
type checkpointFields struct {
	position
	state
}

// position is the fields that every writer of a checkpoint knows.
type position struct {
	SequenceNumber   *int64    `json:"sequence_number,omitzero"`
	Offset           *string   `json:"offset,omitzero"`
	OwnerID          string    `json:"owner_id,omitzero"`
	LastModifiedTime time.Time `json:"last_modified_time,omitzero"`
	Generation       string    `json:"generation,omitzero"`
}

// state is [tenure.CheckpointState] with the names of its fields in a line. The conversions between the two stop
// compiling if a field is added to only one.
type state struct {
	Finished bool   `json:"finished,omitzero"`
	Ahead    string `json:"ahead,omitzero"`
	Retries  string `json:"retries,omitzero"`
	Skips    int    `json:"skips,omitzero"`

	// Like an operator's controls, an allowance is not exported. An import must not revive it under another release, and
	// earlier versions reject a line with an unknown field.
	SkipLimit int `json:"-"`

	Blocked  bool   `json:"blocked,omitzero"`
	Ledger   string `json:"ledger,omitzero"`
	Forget   string `json:"forget,omitzero"`
	Reset    bool   `json:"reset,omitzero"`
	Arrivals *int64 `json:"arrivals,omitzero"`
}

// WriteLines writes one line for the records of each partition.
func WriteLines(w io.Writer, all []groups.PartitionRecords) error { return writeLines(w, all, false) }

// WriteCorrections writes lines that supersede the earlier ones of their partitions in the same file.
func WriteCorrections(w io.Writer, all []groups.PartitionRecords) error {
	return writeLines(w, all, true)
}

func writeLines(w io.Writer, all []groups.PartitionRecords, supersedes bool) error {
	out := bufio.NewWriter(w)
	encoder := jsontext.NewEncoder(screen.Escaping(out))

	// Marshalers cache what they learn about each type, so all lines share them.
	integers := json.WithMarshalers(screen.Integers())

	for _, r := range all {
		c := r.Checkpoint
		l := line{Result: r.Finished, Attempts: r.Attempts, Kind: r.Kind, Removed: r.Removed, Supersedes: supersedes}
		l.subject = subject{Group: c.Group.String(), Partition: c.PartitionID, Absent: !record.HasPosition(c)}
		l.state = state(c.State)
		l.position = position{
			SequenceNumber:   record.NullableNumber(c.Position),
			Offset:           record.NullableOffset(c),
			OwnerID:          c.OwnerID,
			LastModifiedTime: c.LastModifiedTime,
			Generation:       c.Position.Generation(),
		}

		if l.Finished && reflect.DeepEqual(l.Result, &groups.Control{}) {
			l.Result = nil
		}

		if err := json.MarshalEncode(encoder, l, integers); err != nil {
			return fmt.Errorf("write a checkpoint: %w", err)
		}
	}

	if err := out.Flush(); err != nil {
		return fmt.Errorf("write the checkpoints: %w", err)
	}

	return nil
}

// ReadLines reads the records in a file, which may belong to several groups. If any lines are invalid, it returns no
// records and an error that lists up to twenty of them.
func ReadLines(r io.Reader) ([]groups.PartitionRecords, error) {
	const maxErrors = 20

	type partition struct {
		group tenure.Group
		id    string
	}

	var all []groups.PartitionRecords
	var invalid []error

	type place struct{ line, index int }
	places := make(map[partition]place)
	options := parseOptions()

	for values := newValueReader(r); len(invalid) < maxErrors; {
		value, number, err := values.next()
		if err != nil {
			// After a syntax error, there is no telling where the next value begins.
			if !errors.Is(err, io.EOF) {
				invalid = append(invalid, fmt.Errorf("line %d: not a checkpoint: %w", number, err))
			}

			break
		}

		records, supersedes, err := parse(value, options)
		c := records.Checkpoint
		key := partition{group: c.Group, id: c.PartitionID}

		switch earlier, isRepeated := places[key]; {
		case err != nil:
			invalid = append(invalid, fmt.Errorf("line %d: %w", number, err))
		case !isRepeated:
			places[key] = place{line: number, index: len(all)}
			all = append(all, records)
		case supersedes:
			places[key] = place{line: number, index: earlier.index}
			all[earlier.index] = records
		default:
			invalid = append(invalid,
				fmt.Errorf("line %d: partition %q is already in line %d", number, c.PartitionID, earlier.line))
		}
	}

	if len(invalid) > 0 {
		return nil, errors.Join(invalid...)
	}

	return all, nil
}

// parseOptions returns the options for parse.
func parseOptions() json.Options { //nolint:ireturn // The package has no other type for options.
	// Tools in languages with 64-bit integers may write large numbers without quotes.
	eitherForm := json.UnmarshalFunc(func(value []byte, n *int64) error {
		var ok bool
		*n, ok = record.ParseInteger(string(bytes.Trim(value, `"`)))
		if !ok {
			return errors.New("not a decimal 64-bit integer")
		}

		return nil
	})

	return json.JoinOptions(json.RejectUnknownMembers(true), json.WithUnmarshalers(eitherForm))
}

// parse parses a line.
func parse(text []byte, options json.Options) (_ groups.PartitionRecords, supersedes bool, _ error) {
	var l line
	if err := json.Unmarshal(text, &l, options); err != nil {
		return groups.PartitionRecords{}, false, fmt.Errorf("not a checkpoint: %w", err)
	}

	group, err := tenure.ParseGroup(l.Group)
	switch {
	case err != nil:
		return groups.PartitionRecords{}, false, fmt.Errorf("not a checkpoint: %w", err)
	case l.Partition == "":
		return groups.PartitionRecords{}, false, errors.New("partition is missing")
	case !slices.Contains([]groups.Kind{"", groups.Stream, groups.Job}, l.Kind):
		return groups.PartitionRecords{}, false, fmt.Errorf("kind must be stream or job, not %.32q", l.Kind)
	}

	c := l.checkpoint(group)
	switch {
	case l.Absent && l.checkpointFields != checkpointFields{}:
		return groups.PartitionRecords{}, false, errors.New("it is absent, but has fields of a checkpoint")
	case !l.Absent && !record.HasPosition(c):
		return groups.PartitionRecords{}, false, errors.New("it has neither sequence_number nor offset")
	case l.Finished && l.Result == nil:
		l.Result = &groups.Control{}
	}

	return groups.PartitionRecords{
		Checkpoint: c, Finished: l.Result, Attempts: l.Attempts, Kind: l.Kind, Removed: l.Removed,
	}, l.Supersedes, nil
}

func (l *line) checkpoint(group tenure.Group) tenure.Checkpoint {
	c := record.WithNullable(tenure.Checkpoint{
		Group:            group,
		PartitionID:      l.Partition,
		OwnerID:          l.OwnerID,
		LastModifiedTime: l.LastModifiedTime,
		Position:         tenure.Position{}.WithGeneration(l.Generation),
		State:            tenure.CheckpointState(l.state),
	}, l.SequenceNumber, l.Offset)

	// A line with the time of a write is the copy of a record. An undo must restore even its placeholders.
	if l.LastModifiedTime.IsZero() {
		return record.CleanCheckpoint(c)
	}

	return c
}
