package inspect

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/internal/groups"
)

func TestFindings_TellNamesWithSpacesApart(t *testing.T) {
	t.Parallel()

	s := groupOwnedBy("a")
	for _, id := range []string{"Müller & Söhne GmbH", "O'Brien (UK) Ltd.", `The "Best" Co`, "stark"} {
		s.Ownerships.Put(id, tenure.Ownership{OwnerID: "a"})
		s.Failures[id] = groups.Failure{OwnerID: "a", Count: 3}
	}

	v := New(s)
	require.Contains(t, lists.Map(v.Findings(v, time.Now()), func(f Finding) string { return f.What }),
		`partitions "Müller & Söhne GmbH" "O'Brien (UK) Ltd." "The \"Best\" Co" stark are failing`)
}

func TestFindings_LongPartIsRunningUntilItIsStuck(t *testing.T) {
	t.Parallel()

	s := groupOwnedBy("a")
	s.Controls.Kind = groups.Job
	s.Failures["0"] = groups.Failure{OwnerID: "a", Seconds: 12}

	var h History
	now := time.Now()
	h.Add(s, now)

	// The part has stored no checkpoint in its first seconds.
	v := h.Observe(nil, now)
	found := v.Of(v.at(0), now)[0]
	require.Equal(t, "running", v.at(0).State)
	require.False(t, found.NeedsAttention())
	require.Contains(t, found.Do[0].Text, "let it run")

	// It still has none at the group's limit.
	for end := now.Add(2 * DefaultStuckAfter); now.Before(end); now = now.Add(10 * time.Second) {
		v = h.Observe(nil, now)
	}

	found = v.Of(v.at(0), now)[0]
	require.Equal(t, Problem, found.Severity)
	require.Contains(t, found.What, "is stuck and slow")
}
