package consume

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
)

// A process that leaves can own partitions after it has deleted its record. The others must not leave because of it.
func TestOtherPrograms_IgnoresLeavingProcess(t *testing.T) {
	t.Parallel()
	s := &groups.Snapshot{
		Ownerships: groups.TableOf(
			map[string]tenure.Ownership{"0": {OwnerID: "a"}, "1": {OwnerID: "b"}, "2": {OwnerID: "c"}, "3": {}}),
		Gone:          map[string]groups.MemberRecord{"a": {Command: commandName}, "c": {}},
		Graces:        map[string]bool{"b": true},
		GraceCommands: map[string]string{"b": commandName},
	}
	require.Equal(t, []string{"c (owns partitions)"}, otherPrograms(s))
}
