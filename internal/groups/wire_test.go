package groups

import (
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/vectors"
	"github.com/tenure-go/tenure/internal/record"
)

func TestVectors_Failures(t *testing.T) {
	t.Parallel()
	all := vectors.Read(t)
	vectors.RequireValues(
		t,
		all.Failures,
		decodeFailure,
		record.Encode[Failure],
		func(v vectors.Failure) Failure {
			return Failure{OwnerID: v.OwnerID, Count: v.Count, Error: v.Error, Since: v.Since}
		},
	)
	vectors.RequireBadValues(t, all.BadFailures, decodeFailure)
}

func TestVectors_Members(t *testing.T) {
	t.Parallel()
	all := vectors.Read(t)
	vectors.RequireValues(t, all.Members, DecodeMember, record.Encode[MemberRecord],
		func(v vectors.MemberRecord) MemberRecord {
			return MemberRecord{
				OwnerID: v.OwnerID, Instance: v.Instance, Weight: v.Weight, Capacity: v.Capacity, StartedAt: v.StartedAt,
				Leaving: v.Leaving, Health: Health(v.Health), CheckError: v.CheckError, Command: v.Command,
				Lacks: v.Lacks, Overdue: v.Overdue, Lock: v.Lock, Replaced: v.Replaced, Process: v.Process, Host: v.Host,
				ProcessID: v.ProcessID, Program: v.Program, TenureVersion: v.TenureVersion, ProgramVersion: v.ProgramVersion,
			}
		})
	vectors.RequireBadValues(t, all.BadMembers, DecodeMember)
}

func TestVectors_PartitionLists(t *testing.T) {
	t.Parallel()
	all := vectors.Read(t)
	vectors.RequireValues(t, all.Lists, decodePartitions, EncodePartitions, func(ids []string) []string { return ids })
	vectors.RequireBadValues(t, all.BadLists, decodePartitions)
}

func TestVectors_Controls(t *testing.T) {
	t.Parallel()
	all := vectors.Read(t)
	require.NotEmpty(t, all.Controls)
	for _, v := range all.Controls {
		vectors.RequireValues(t, []vectors.Example[vectors.Control]{v.Example}, record.Decode[Control],
			record.Encode[Control], func(v vectors.Control) Control { return Control(v) })
		controls := newControls()
		require.NoError(t, controls.set(v.Name, []byte(v.Value)), v.About)
		require.NotEmpty(t, cmp.Diff(newControls(), controls), v.About)
		word, names := record.SplitControl(v.Name)
		require.Equal(t, v.Name, record.ControlName(word, names...), v.About)
	}
	require.NotEmpty(t, all.BadControls)
	for _, v := range all.BadControls {
		controls := newControls()
		vectors.RequireError(t, v.BadExample, controls.set(v.Name, []byte(v.Value)))

		// Only a pause counts nevertheless.
		require.Equal(t, v.Name == "pause/0", controls.Has("0", Pause), v.Why)
		clear(controls.Paused)
		require.Empty(t, cmp.Diff(newControls(), controls), v.Why)
	}
}

// No planning record makes its decoder panic, and whatever decodes survives a round trip.
func FuzzDecodePlanning(f *testing.F) {
	all := vectors.Read(f)
	for _, v := range all.Members {
		f.Add("partitions", []byte(v.Value))
	}
	for _, v := range all.BadMembers {
		f.Add("partitions", []byte(v.Value))
	}
	for _, v := range all.Lists {
		f.Add("partitions", []byte(v.Value))
	}
	for _, v := range all.BadLists {
		f.Add("partitions", []byte(v.Value))
	}
	for _, v := range all.Controls {
		f.Add(v.Name, []byte(v.Value))
	}
	for _, v := range all.BadControls {
		f.Add(v.Name, []byte(v.Value))
	}
	f.Fuzz(func(t *testing.T, name string, value []byte) {
		requireReadsAlike(t, value, DecodeMember, record.Encode[MemberRecord])
		requireReadsAlike(t, value, decodePartitions, EncodePartitions)
		requireReadsAlike(t, value, record.Decode[Control], record.Encode[Control])
		key := record.DefaultPrefix + "/ns/hub/cg/control/" + name
		if _, _, parsed, err := (record.Keys{Prefix: record.DefaultPrefix}).Parse(key); err != nil || parsed != name {
			return
		}
		controls := newControls()
		if err := controls.set(name, value); err != nil {
			var field *tenure.RecordError
			require.ErrorAs(t, err, &field)
		}
	})
}

func requireReadsAlike[R any](t *testing.T, value []byte, decode func([]byte) (R, error), encode func(R) []byte) {
	t.Helper()
	r, err := decode(value)
	if err != nil {
		var field *tenure.RecordError
		require.ErrorAs(t, err, &field)
		return
	}
	again, err := decode(encode(r))
	require.NoError(t, err)
	require.Empty(t, cmp.Diff(r, again))
}
