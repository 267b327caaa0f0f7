package top

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/internal/groups"
)

// shownNames returns the first column of the frame's table.
func (f *frame) shownNames() []string {
	return lists.Map(f.table(120).rows, func(row []string) string { return row[0] })
}

func TestTable_FiltersByWhatRowShows(t *testing.T) {
	t.Parallel()

	const first, second = "tenant-sync-7d9f8b6c54-x2k4p", "tenant-sync-7d9f8b6c54-q8wzt"

	s := groups.NewSnapshot(tenure.NewGroup("tenants", "sync"), 1)
	s.Ownerships.Put("Müller & Söhne GmbH", tenure.Ownership{OwnerID: first})
	s.Ownerships.Put("Syncron", tenure.Ownership{OwnerID: second})

	f := frameOf(s)
	f.Names = inspect.ShortNames(s)

	for filter, want := range map[string]string{
		"gmbh MULLER": "Müller & Söhne GmbH", "sync": "Syncron", "q8w": "Syncron", second: "Syncron",
		"owner:" + second: "Syncron",
	} {
		f.filter = filter
		assert.Equal(t, []string{want}, f.shownNames(), filter)
	}
}

func TestTable_ListsPartitionsThatAreReservedForMember(t *testing.T) {
	t.Parallel()

	s := sampleSnapshot()
	s.Graces = map[string]bool{"pod-3": true}
	s.Assignments["pod-3"] = groups.Assignment{Partitions: []string{"8"}}

	f := frameOf(s)
	f.owner = "pod-3"
	require.Equal(t, []string{"8"}, f.shownNames())
}
