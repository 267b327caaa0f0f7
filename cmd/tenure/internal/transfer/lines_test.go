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
		`{"group":"x","partition":"1","offset":""}`:                                   "not a checkpoint",
		`{"group":"local/orders/billing","partition":"1","offset":1}`:                 "not a checkpoint",
		`{"group":"local/orders/billing","partition":"1","sequence_number":1.5}`:      "not a checkpoint",
		`{"group":"local/orders/billing","partition":"1","offset":"","ofset":""}`:     `unknown object member name "ofset"`,
		`{"group":"local/orders/billing","partition":"1","offset":""} 1`:              "not a checkpoint",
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

func TestReadLines_AcceptsFileAsSaved(t *testing.T) {
	t.Parallel()

	const plain = `{"group":"a/b","partition":"0","sequence_number":1}` + "\n" +
		`{"group":"a/c","partition":"0","sequence_number":2}` + "\n"

	want, err := ReadLines(strings.NewReader(plain))
	require.NoError(t, err)
	require.Len(t, want, 2)

	pretty := strings.NewReplacer("{", "{\n  ", ",", ",\n  ", "}", "\n}").Replace(plain)
	utf16 := "\xff\xfe" + strings.Join(strings.Split(pretty, ""), "\x00") + "\x00"

	for _, file := range []string{pretty, "\ufeff" + plain, utf16} {
		read, err := ReadLines(strings.NewReader(file))
		require.NoError(t, err)
		require.Equal(t, want, read)
	}

	for file, words := range map[string]string{
		pretty[:len(pretty)-10]:              "line 6: not a checkpoint",
		pretty + pretty:                      `line 16: partition "0" is already in line 6`,
		"[" + plain + "]":                    "line 1: not a checkpoint: it is a JSON array",
		`"` + strings.Repeat("x", maxLine):   "it is longer than 2 MiB",
		strings.Repeat(" ", maxLine) + plain: "it is longer than 2 MiB",
	} {
		_, err := ReadLines(strings.NewReader(file))
		require.ErrorContains(t, err, words)
	}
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
		partitions := make(map[[2]string]bool)
		for _, r := range read {
			partitions[[2]string{r.Checkpoint.Group.String(), r.Checkpoint.PartitionID}] = true
		}
		require.Len(t, partitions, len(read), "each partition once")
		var again bytes.Buffer
		require.NoError(t, WriteLines(&again, read))
		reread, err := ReadLines(&again)
		require.NoError(t, err)
		require.Empty(t, cmp.Diff(read, reread, cmp.AllowUnexported(groups.Attempts{})))
	})
}
