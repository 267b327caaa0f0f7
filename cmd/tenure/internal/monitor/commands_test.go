package monitor

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
)

func TestContent_NamesPrefixInEachCommand(t *testing.T) {
	t.Parallel()

	const (
		truncated = "with N as the last event, run: tenure checkpoint truncate o/b 0 --after N. Or else resume"
		noRecord  = "to fill a new one, run: tenure checkpoint reset o/b 1 --to earliest --force. " +
			"If it has their effects, run: tenure checkpoint reset o/b 1 --to sequence:9 --force"
	)

	group := tenure.NewGroup("orders", "billing")
	snapshotAt := func(revision int64) *groups.Snapshot {
		s := groups.NewSnapshot(group, revision)
		s.Controls.Partitions = []string{"0", "1", "2"}

		return s
	}

	all := NewGroups()
	all.PublicErrors = true
	all.Flags = []string{"--prefix", "/staging"}
	all.Update(snapshotAt(1), time.Now())

	// An owner pauses partition 0 after a failover. The others fail, and their errors advise commands too.
	s := snapshotAt(2)
	s.Controls.Paused["0"] = groups.Control{Failed: true, Reason: truncated}
	s.Failures["1"] = groups.Failure{PartitionID: "1", Count: 1, Error: noRecord}
	s.Controls.Excluded["1"] = map[string]groups.Control{
		"bob": {OwnerID: "bob", Failed: true, Error: noRecord, ExpiresAt: time.Now().Add(time.Hour)},
	}
	s.Controls.Finished["2"] = groups.Control{Failed: true, Error: "run: tenure checkpoint delete o/b 2\nmore"}
	all.Update(s, time.Now())

	hubs := NewHubs(t.Context(), Secrets{}, all, zap.NewNop())
	defer hubs.Close()

	var shown strings.Builder
	contentFor := (&Page{Groups: all, Hubs: hubs, Pulse: NewPulse(nil)}).lookAtGroup(group, time.Now())
	for _, id := range s.Controls.Partitions {
		require.NoError(t, screen.WriteJSON(&shown, contentFor(query{partition: id}), false))
	}

	require.NoError(t, screen.WriteJSON(&shown, all.completeMoves([]admin.Move{{Error: noRecord}}), false))

	for _, command := range []string{"checkpoint truncate", "checkpoint reset", "checkpoint delete", "partition resume"} {
		require.Contains(t, shown.String(), "tenure "+command)
	}

	for _, command := range regexp.MustCompile(`tenure [a-z]+ [a-z]+ [^".;]*`).FindAllString(shown.String(), -1) {
		assert.Equal(t, 1, strings.Count(command, "--prefix /staging"), command)
	}

	// The snapshot belongs to the watch, whose next one shares its records.
	require.Equal(t, truncated, s.Controls.Paused["0"].Reason)
}

// A partition's history repeats the reason for which its owner has paused it.
func TestCompleteMoves_NamesPrefixInReason(t *testing.T) {
	t.Parallel()

	const reason = "paused by its owner: run: tenure checkpoint truncate o/b 0 --after N"

	all := NewGroups()
	all.Flags = []string{"--prefix", "/staging"}

	moves := all.completeMoves([]admin.Move{{Ownership: tenure.Ownership{Reason: reason}}})
	require.Equal(t, reason+" --prefix /staging", moves[0].Reason)
}
