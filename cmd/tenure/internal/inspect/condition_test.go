package inspect

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
)

// failingOn returns a group whose partition is owned by b, and has a failure record.
func failingOn(failure groups.Failure) *groups.Snapshot {
	s := &groups.Snapshot{
		Group:      tenure.NewGroup("orders", "billing"),
		Members:    map[string]groups.MemberRecord{"b": {OwnerID: "b"}},
		Ownerships: map[string]tenure.Ownership{"7": {OwnerID: "b"}},
		Failures:   map[string]groups.Failure{"7": failure},
	}
	s.Controls.Partitions = []string{"7"}
	return s
}

func TestCondition_StoredFailureIsNoProgress(t *testing.T) {
	t.Parallel()
	s := failingOn(groups.Failure{OwnerID: "a", Count: 5, SequenceNumber: new(int64(42))})

	for retries, want := range map[string]string{"42,attempts=6": Failing, "57,attempts=1": "", "": ""} {
		s.Checkpoints = map[string]tenure.Checkpoint{
			"7": {OwnerID: "b", LastModifiedTime: time.Now(), State: tenure.CheckpointState{Retries: retries}},
		}
		require.Equal(t, want, New(s).Partitions[0].Condition.State, retries)
	}
}

func TestCondition_NamesLimitAndDelay(t *testing.T) {
	t.Parallel()
	now := time.Now()

	for delay, want := range map[time.Duration]string{
		10 * time.Minute: "No event is lost. Its handler has asked for a delay, so the next retry is in 10m00s. " +
			"If that delay is wrong: tenure partition retry local/orders/billing 7",
		-time.Second: "No event is lost. It is retried after the delay that its handler asks for.",
	} {
		v := New(failingOn(groups.Failure{
			OwnerID: "b", SequenceNumber: new(int64(42)), RetryAt: now.Add(delay), Limit: groups.LimitBufferBytes, Key: "m0",
		}))

		findings := v.Of(v.Partitions[0], now)
		require.Len(t, findings, 2)
		require.Equal(t, want, findings[0].Do)
		require.Contains(t, findings[1].What, `key "m0"`)
		require.Contains(t, findings[1].Do, "raise Options.BufferBytes")
	}
}
