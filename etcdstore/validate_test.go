package etcdstore

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcd/session"
	"github.com/tenure-go/tenure/internal/record"
)

// orders is a valid group.
var orders = tenure.Group{
	Namespace: "contoso.servicebus.windows.net", Stream: "orders", Name: "$Default",
}

// A claim may be empty or relinquish its partitions. A malformed ETag is no error either: it only matches no record.
func TestValidate_AcceptsUnusualClaims(t *testing.T) {
	t.Parallel()
	s := validatingStore()

	_, err := s.wanted(orders, "pod-1", nil, &ClaimOptions{})
	require.NoError(t, err)

	malformed := []tenure.Ownership{{Group: orders, PartitionID: "0", ETag: "no number"}}
	_, err = s.wanted(orders, "", []string{"0", "1"}, &ClaimOptions{Steal: malformed})
	require.NoError(t, err)
}

// All invalid arguments of a claim are reported together, each with its name.
func TestValidate_Claims(t *testing.T) {
	t.Parallel()
	because := func(reason string) ClaimOptions {
		return ClaimOptions{Explain: func(string) (string, string) { return reason, "" }}
	}
	otherGroup := orders
	otherGroup.Name = "other"
	listed := []tenure.Ownership{{Group: orders, PartitionID: "0", ETag: "no number"}}

	tests := map[string]struct {
		group      tenure.Group
		owner      string
		partitions []string
		options    ClaimOptions
		fields     []string
	}{
		"everything empty": {
			partitions: []string{"0", ""},
			fields: []string{
				"group.Namespace", "group.Stream", "group.Name", "partitions[1]",
			},
		},
		"not UTF-8": {
			group: orders, owner: "\xff", partitions: []string{"\xff"}, options: because("\xff"),
			fields: []string{"owner", "partitions[0]", "partitions[0].Reason"},
		},
		"a partition twice": {
			group: orders, partitions: []string{"0", "1", "0"}, fields: []string{"partitions[2]"},
		},
		"too large a key": {
			group: orders, partitions: []string{strings.Repeat("/", record.MaxBytes/3)},
			fields: []string{"partitions[0].PartitionID"},
		},
		"too large a value": {
			group: orders, owner: strings.Repeat("\x00", record.MaxBytes/6), partitions: []string{"0"},
			fields: []string{"partitions[0].PartitionID"},
		},
		"too large together": {
			group: orders, partitions: []string{strings.Repeat("p", record.MaxBytes/2)},
			options: because(strings.Repeat("r", record.MaxBytes/2)), fields: []string{"partitions[0].PartitionID"},
		},
		"another group": {
			group: otherGroup, partitions: []string{"0"}, options: ClaimOptions{Steal: listed},
			fields: []string{"ClaimOptions.Steal[0].Group"},
		},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			_, err := validatingStore().wanted(tt.group, tt.owner, tt.partitions, &tt.options)
			requireFields(t, tt.fields, err)
		})
	}
}

// A checkpoint needs a group, a partition and any kind of position. All its invalid fields are reported together.
func TestValidate_Checkpoint(t *testing.T) {
	t.Parallel()
	s := validatingStore()
	invalid := "\xff"
	large := strings.Repeat("o", record.MaxBytes)

	tests := map[string]struct {
		checkpoint tenure.Checkpoint
		fields     []string
	}{
		"only a sequence number": {tenure.Checkpoint{Group: orders, PartitionID: "0", Position: tenure.At(0)}, nil},
		"only an offset":         {tenure.Checkpoint{Group: orders, PartitionID: "0", Position: tenure.AtOffset("7")}, nil},
		"only an empty offset":   {tenure.Checkpoint{Group: orders, PartitionID: "0", EmptyOffset: true}, nil},
		"neither":                {tenure.Checkpoint{Group: orders, PartitionID: "0"}, []string{"checkpoint.Position"}},
		"everything empty": {tenure.Checkpoint{}, []string{
			"checkpoint.Namespace", "checkpoint.Stream", "checkpoint.Name",
			"checkpoint.PartitionID", "checkpoint.Position",
		}},
		"not UTF-8": {
			tenure.Checkpoint{Group: orders, PartitionID: "0", OwnerID: invalid, Position: tenure.AtOffset(invalid)},
			[]string{"checkpoint.OwnerID", "checkpoint.Offset"},
		},
		"too large": {
			tenure.Checkpoint{Group: orders, PartitionID: "0", Position: tenure.AtOffset(large)},
			[]string{"checkpoint.PartitionID"},
		},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			requireFields(t, tt.fields, s.validateCheckpoint(tt.checkpoint))
		})
	}
}

// The size limit applies to a record's key and value as they are stored, to the byte.
func TestValidate_ExactSizeLimit(t *testing.T) {
	t.Parallel()
	s := validatingStore()
	validate := func(owner string) error {
		_, err := s.wanted(orders, owner, []string{"0"}, &ClaimOptions{})
		return err
	}

	// The owner ID may fill what the key and the rest of the value leave.
	key := s.session.Keys.Key(orders, record.KindOwnership, "0")
	room := record.MaxBytes - len(key) - len(record.EncodeOwnership(tenure.Ownership{}, ""))
	require.NoError(t, validate(strings.Repeat("o", room)))
	require.Error(t, validate(strings.Repeat("o", room+1)))

	// JSON needs six bytes for this control character.
	require.Error(t, validate(strings.Repeat("\x01", room/6+1)))
}

// Every checkpoint is validated, so this is part of the cost of each.
func BenchmarkValidateCheckpoint(b *testing.B) {
	s := validatingStore()
	c := tenure.Checkpoint{
		Group: orders, PartitionID: "17", Position: tenure.At(123456).WithOffset("8589934592"),
		OwnerID: "2f1c3a90-6a1f-4c57-9a3c-0d8f5f2c7b11",
	}

	b.ReportAllocs()
	for b.Loop() {
		if err := s.validateCheckpoint(c); err != nil {
			b.Fatal(err)
		}
	}
}

// validatingStore returns a store that can only validate arguments. It has no client.
func validatingStore() *Store {
	return &Store{session: &session.Session{Keys: record.Keys{Prefix: record.DefaultPrefix}}}
}

// requireFields checks that err names exactly these arguments, in this order, each as an ArgumentError.
func requireFields(tb testing.TB, want []string, err error) {
	tb.Helper()
	if want == nil {
		require.NoError(tb, err)
		return
	}

	require.ErrorIs(tb, err, tenure.ErrInvalidArgument)
	joined, ok := err.(interface{ Unwrap() []error })
	require.True(tb, ok)

	fields := make([]string, 0, len(want))
	for _, each := range joined.Unwrap() {
		var argument *tenure.ArgumentError
		require.ErrorAs(tb, each, &argument)
		require.NotEmpty(tb, argument.Want)
		fields = append(fields, argument.Field)
	}
	require.Equal(tb, want, fields)
}
