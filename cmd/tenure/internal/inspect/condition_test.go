package inspect

import (
	"fmt"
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
		Ownerships: groups.TableOf(map[string]tenure.Ownership{"7": {OwnerID: "b"}}),
		Failures:   map[string]groups.Failure{"7": failure},
	}
	s.Controls.Partitions = []string{"7"}
	return s
}

func TestCondition_StoredFailureIsNoProgress(t *testing.T) {
	t.Parallel()
	s := failingOn(groups.Failure{OwnerID: "a", Count: 5, SequenceNumber: new(int64(42))})

	for retries, want := range map[string]string{"42,attempts=6": Failing, "57,attempts=1": "", "": ""} {
		s.Checkpoints = groups.TableOf(map[string]tenure.Checkpoint{
			"7": {OwnerID: "b", LastModifiedTime: time.Now(), State: tenure.CheckpointState{Retries: retries}},
		})
		require.Equal(t, want, New(s).at(0).Condition.State, retries)
	}
}

func TestCondition_NamesLimitAndDelay(t *testing.T) {
	t.Parallel()
	now := time.Now()

	for delay, want := range map[time.Duration]string{
		10 * time.Minute: "The event is retried, not lost. Its handler has asked for a delay, so the next retry is in " +
			"10m00s. If that delay is wrong:\n  tenure partition retry local/orders/billing 7",
		-time.Second: "The event is retried, not lost. The next retry follows the delay that its handler asks for.",
	} {
		v := New(failingOn(groups.Failure{
			OwnerID: "b", SequenceNumber: new(int64(42)), RetryAt: now.Add(delay), Limit: groups.LimitBufferBytes, Key: "m0",
		}))

		findings := v.Of(v.at(0), now)
		require.Len(t, findings, 2)
		require.Equal(t, want, findings[0].Do[0].String())
		require.Contains(t, findings[1].What, `key "m0"`)
		require.Contains(t, fmt.Sprint(findings[1].Do), "raise Options.BufferBytes")
	}
}

func TestCondition_PromisesNoSafetyWhileEventsExpire(t *testing.T) {
	t.Parallel()
	v := New(failingOn(groups.Failure{OwnerID: "b", Count: 1, SequenceNumber: new(int64(42))}))
	v.markExpiring(map[string]bool{"7": true})

	findings := fmt.Sprint(v.Of(v.at(0), time.Now()))
	require.Contains(t, findings, "To retry immediately")
	require.NotContains(t, findings, "not lost")
}

func TestCondition_SlowKeyIsNoFailure(t *testing.T) {
	t.Parallel()
	s := failingOn(groups.Failure{OwnerID: "b", Limit: groups.LimitSkew, Key: "m0"})

	v := New(s)
	require.Equal(t, "slow, all keys wait", v.at(0).State)
	require.Zero(t, v.Summary.Failing)
	require.False(t, v.at(0).NeedsAttention)

	findings := v.Of(v.at(0), time.Now())
	require.Len(t, findings, 1)
	require.Equal(t, Warning, findings[0].Severity)
	require.Contains(t, findings[0].What, `partition 7 is holding back all keys for key "m0"`)

	// Unlike a failure, it does not follow the partition to its next owner.
	s.Ownerships.Put("7", tenure.Ownership{OwnerID: "c"})
	require.Empty(t, New(s).at(0).Condition)
}

func TestCondition_UndecodableEventHasNoKey(t *testing.T) {
	t.Parallel()
	v := New(failingOn(groups.Failure{
		OwnerID: "b", Count: 2, SequenceNumber: new(int64(42)), Limit: groups.LimitUndecodable,
	}))

	findings := v.Of(v.at(0), time.Now())
	require.Len(t, findings, 2)
	require.Contains(t, findings[1].What, "holding back all keys for event 42")
	require.Contains(t, fmt.Sprint(findings[0].Do), "tenure event skip local/orders/billing 7 42")
}

func TestCondition_HandlerIgnoresItsContext(t *testing.T) {
	t.Parallel()

	// The call has exceeded the stall limit, and no other member can take the partition.
	s := failingOn(groups.Failure{OwnerID: "b", Count: 1, Error: "stalled", Seconds: 50})
	s.Members["b"] = groups.MemberRecord{OwnerID: "b", Overdue: []string{"7"}}
	s.Assignments = assigned("b")
	s.Planner.OwnerID = "b"

	v := New(s)
	require.Equal(t, "FAILING", v.at(0).State)

	// Neither a release nor a stall limit would help.
	require.Equal(t, []Finding{{
		Severity:   Problem,
		About:      "local/orders/billing",
		What:       "partition 7 is failing: its handler ignores its canceled context: stalled",
		Partitions: []string{"7"},
		Do: Say("It is not retried until that call returns. Restart b, as a liveness probe " +
			"does after a minute, and make the handler respect its context."),
	}}, v.Findings(v, time.Now()))
}
