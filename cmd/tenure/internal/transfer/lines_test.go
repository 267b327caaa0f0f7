package transfer

import (
	"bytes"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
)

func TestReadLines_RoundTrip(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		name := rapid.StringN(1, 8, -1)
		group := tenure.Group{
			Namespace: name.Draw(t, "namespace"), Stream: name.Draw(t, "hub"),
			Name: name.Draw(t, "group"),
		}
		var all []groups.PartitionRecords
		for _, id := range rapid.SliceOfDistinct(name, rapid.ID).Draw(t, "partitions") {
			c := tenure.Checkpoint{Group: group, PartitionID: id, OwnerID: rapid.String().Draw(t, "owner")}
			if rapid.Bool().Draw(t, "has a sequence number") {
				n := rapid.Int64Min(-1).Draw(t, "sequence number")
				c = record.WithNullable(c, &n, record.NullableOffset(c))
			}
			if !c.Position.HasSequenceNumber() || rapid.Bool().Draw(t, "has an offset") {
				offset := "@" + rapid.String().Draw(t, "offset") // Some texts without "@" are placeholders for no offset.
				c = record.WithNullable(c, record.NullableNumber(c.Position), &offset)
			}
			all = append(all, groups.PartitionRecords{Checkpoint: c})
		}
		var file bytes.Buffer
		require.NoError(t, WriteLines(&file, all))
		read, err := ReadLines(&file)
		require.NoError(t, err)
		require.Empty(t, cmp.Diff(all, read))
	})
}

// ReadLines rejects a whole file with an invalid line, and names the line.
func TestReadLines_RejectsInvalidLine(t *testing.T) {
	t.Parallel()
	const valid = `{"group":"local/orders/billing","partition":"0","sequence_number":1}`
	for invalid, want := range map[string]string{
		`{`: "not a checkpoint",
		`{"group":"local/orders/billing","partition":"1"}`:                            "neither sequence_number nor offset",
		`{"group":"local/orders/billing","partition":"","offset":""}`:                 "partition is missing",
		`{"group":"local/orders/other","partition":"1","offset":""}`:                  "it belongs to local/orders/other",
		`{"group":"x","partition":"1","offset":""}`:                                   "not a checkpoint",
		`{"group":"local/orders/billing","partition":"1","offset":1}`:                 "not a checkpoint",
		`{"group":"local/orders/billing","partition":"1","sequence_number":1.5}`:      "not a checkpoint",
		`{"group":"local/orders/billing","partition":"1","offset":"","ofset":""}`:     `unknown object member name "ofset"`,
		`{"group":"local/orders/billing","partition":"1","offset":""} 1`:              "after top-level value",
		"{\"group\":\"local/orders/billing\",\"partition\":\"\xff\",\"offset\":\"\"}": "invalid UTF-8",
		`{"group":"local/orders/billing","partition":"1","absent":true,"offset":"1"}`: "it is absent, but has fields",
		valid: `partition "0" is already in line 1`,
	} {
		_, err := ReadLines(strings.NewReader(valid + "\n\n" + invalid + "\n"))
		require.ErrorContains(t, err, want, invalid)
		require.ErrorContains(t, err, "line 3: ")
	}
	_, err := ReadLines(strings.NewReader(`{"group":"ns/a/b","partition":"1","offset":"no offset"}`))
	require.ErrorContains(t, err, "neither sequence_number nor offset")
}

func FuzzReadLines(f *testing.F) {
	f.Add([]byte(`{"group":"local/orders/billing","partition":"0","sequence_number":1,"offset":"a"}`))
	f.Add([]byte("{\"group\":\"a/b\",\"partition\":\"0\",\"offset\":\"\",\"owner_id\":\"x\"}\n\n{}"))
	f.Fuzz(func(t *testing.T, file []byte) {
		read, err := ReadLines(bytes.NewReader(file))
		if err != nil {
			require.Empty(t, read)
			return
		}
		partitions := make(map[string]bool)
		for _, r := range read {
			partitions[r.Checkpoint.PartitionID] = true
		}
		require.Len(t, partitions, len(read), "each partition once")
		var again bytes.Buffer
		require.NoError(t, WriteLines(&again, read))
		reread, err := ReadLines(&again)
		require.NoError(t, err)
		require.Empty(t, cmp.Diff(read, reread, cmp.AllowUnexported(groups.Attempts{})))
	})
}
