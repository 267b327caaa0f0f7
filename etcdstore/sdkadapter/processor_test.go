package sdkadapter

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

func earliest() azeventhubs.StartPositions {
	return azeventhubs.StartPositions{Default: fromEarliest()}
}

func TestNewProcessor_ReportsAllInvalidOptions(t *testing.T) {
	t.Parallel()

	client, err := azeventhubs.NewConsumerClientFromConnectionString(
		"Endpoint=sb://nowhere.invalid;SharedAccessKeyName=n;SharedAccessKey=k", "orders", "billing", nil)
	require.NoError(t, err)

	twice := azeventhubs.StartPosition{Earliest: new(true), SequenceNumber: new(int64(4))}
	_, err = NewProcessor(t.Context(), nil, client, &Options{Processor: &azeventhubs.ProcessorOptions{
		Prefetch: 5001, UpdateInterval: -time.Second, StartPositions: azeventhubs.StartPositions{Default: twice},
	}})

	require.ErrorIs(t, err, tenure.ErrInvalidArgument)
	for _, field := range []string{"etcd", "Prefetch", "UpdateInterval", "StartPositions.Default"} {
		require.ErrorContains(t, err, field)
	}
}

func TestRun_RefusesNewGroupWithoutStart(t *testing.T) {
	t.Parallel()

	for name, starts := range map[string]azeventhubs.StartPositions{
		"none":            {},
		"only false":      {Default: azeventhubs.StartPosition{Earliest: new(false), Inclusive: true}},
		"some partitions": {PerPartition: map[string]azeventhubs.StartPosition{"0": fromEarliest()}},
	} {
		t.Run(name, func(t *testing.T) {
			runSite(t, 2, func(s *site) {
				alice := s.startWith("alice", starts, balancer.Options{})
				require.Nil(t, alice.NextPartitionClient(s.within(patience)))

				err := <-alice.result
				require.ErrorIs(t, err, tenure.ErrInvalidArgument)
				require.ErrorContains(t, err, "Earliest or Latest")
				require.True(t, alice.hasLogged("the Processor has failed"))
				require.True(t, s.read().IsEmpty())
			})
		})
	}
}

func TestRun_NeedsNoStartInGroupWithCheckpoints(t *testing.T) {
	runSite(t, 2, func(s *site) {
		s.hub.add(10)
		s.rewrite(tenure.At(4), tenure.CheckpointState{})

		// A partition without a checkpoint starts at its first event.
		alice := s.startWith("alice", azeventhubs.StartPositions{}, balancer.Options{})
		for range 2 {
			client := alice.next()
			s.receive(client, map[string]int64{"0": 5, "1": 0}[client.PartitionID()], 9)
		}
	})
}

func TestRun_StartsAtLatestOnce(t *testing.T) {
	t.Parallel()

	for name, latest := range map[string]azeventhubs.StartPosition{
		"flag": {Latest: new(true)}, "offset": {Offset: new("@latest")},
	} {
		t.Run(name, func(t *testing.T) {
			runSite(t, 1, func(s *site) {
				s.hub.add(10)
				alice := s.startWith("alice", azeventhubs.StartPositions{Default: latest}, balancer.Options{})
				client := alice.next()
				require.True(t, alice.hasLogged("passing over any events"))

				// All events of an added partition are newer than the group.
				s.hub.addPartition()
				s.hub.add(5)
				s.receive(client, 10, 14)
				s.receive(alice.next(), 0, 4)
			})
		})
	}
}

func TestRun_ReadsRecreatedHubFromItsFirstEvent(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(10)
		alice := s.start("alice")
		client := alice.next()
		s.handle(client, 0, 9)

		// The link goes on at its old number, which passes over ten events of the new hub.
		elapse(time.Second)
		s.hub.recreate(1)
		s.hub.add(15)
		s.handle(client, 10, 14)

		s.requireMoved(client)
		s.close(client)
		s.handle(alice.next(), 0, 14)
		require.True(t, alice.hasLogged("partition was recreated"))
	})
}

func TestRun_NoticesRecreatedHubBeforeFirstCheckpoint(t *testing.T) {
	runSite(t, 1, func(s *site) {
		// An import from Blob storage names no hub.
		s.hub.add(10)
		s.rewrite(tenure.At(9).WithOffset("90"), tenure.CheckpointState{})

		alice := s.start("alice")
		s.close(alice.next())
		require.NoError(t, alice.Close(s.within(patience)))

		s.hub.recreate(1)
		s.hub.add(20)
		s.receive(s.start("bob").next(), 0, 19)
	})
}

func TestRun_StartsOverIfImportIsPastPartitionsEnd(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(10)
		s.rewrite(tenure.At(500).WithOffset("5000"), tenure.CheckpointState{})

		alice := s.start("alice")
		s.receive(alice.next(), 0, 9)
		require.Equal(t, 1, alice.logs.FilterMessageSnippet("partition was recreated").Len())
	})
}

func TestRun_FailsPartitionThatIsResetPastItsEnd(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(10)
		s.rewrite(tenure.At(500), tenure.CheckpointState{Reset: true})

		alice := s.start("alice")
		elapse(time.Minute)
		require.Contains(t, s.read().Failures["0"].Error, "tenure checkpoint reset")
		require.Error(t, alice.Ready())

		s.rewrite(tenure.At(4), tenure.CheckpointState{Reset: true})
		elapse(5 * time.Minute)
		s.receive(alice.next(), 5, 9)
	})
}

func TestRun_TrustsCheckpointOfHubThatItHasNotSeenYet(t *testing.T) {
	runSite(t, 1, func(s *site) {
		// Bob knows only the old hub.
		s.pin("alice")
		bob := s.startWith("bob", earliest(), balancer.Options{SourceInterval: time.Hour})
		s.close(bob.next())

		s.hub.recreate(1)
		s.hub.add(20)
		alice := s.start("alice")
		client := alice.next()
		s.handle(client, 0, 9)
		s.close(client)

		s.pin("bob")
		s.receive(bob.next(), 10, 19)
	})
}

func TestRun_ReportsExpiredEvents(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(100)
		s.rewrite(tenure.At(9), tenure.CheckpointState{})
		s.hub.change(func() { s.hub.expired = 40 })

		alice := s.start("alice")
		s.receive(alice.next(), 40, 49)

		warnings := alice.logs.FilterMessage("events have expired before they were handled").All()
		require.Len(t, warnings, 1)
		require.EqualValues(t, 30, warnings[0].ContextMap()["events"])
		require.InDelta(t, 30, testutil.ToFloat64(alice.clients.missed.WithLabelValues("expired")), 0)
	})
}

func TestRun_ReportsNoExpiredEventsAfterReset(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(100)
		s.rewrite(tenure.At(9), tenure.CheckpointState{Reset: true})
		s.hub.change(func() { s.hub.expired = 40 })

		alice := s.start("alice")
		s.receive(alice.next(), 40, 49)
		require.Empty(t, alice.logs.All())
	})
}

func TestRun_SaysWhyItWaitsForClient(t *testing.T) {
	runSite(t, 1, func(s *site) {
		alice := s.start("alice")
		alice.next()

		alice.cancel()
		elapse(closePatience + time.Second)
		require.True(t, alice.hasLogged("waiting until the program closes the partition's client"))
		require.Empty(t, alice.result)

		// Like the SDK's, a canceled Run returns nil.
		require.NoError(t, <-alice.result)
		require.True(t, alice.hasLogged("has not stopped cleanly"))
	})
}

func TestRun_WaitsUntilLinksAreClosed(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.change(func() { s.hub.closeDelay = 3 * time.Second })
		alice := s.start("alice")
		client := alice.next()
		elapse(time.Second)

		// The partition's next owner does not wait for the hub.
		alice.cancel()
		s.close(client)
		elapse(time.Second)
		require.Empty(t, s.owner())

		require.NoError(t, <-alice.result)
		require.Empty(t, s.hub.levels())
		require.Empty(t, alice.logs.All())
	})
}

func TestRun_EndsWaitingCallsWithoutEtcd(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(10)
		alice := s.start("alice")
		client := alice.next()
		last := s.receive(client, 0, 9)

		alice.network.Refuse()
		stored := s.checkpointLater(client, last)
		alice.cancel()
		canceled := time.Now()

		require.ErrorIs(t, <-stored, tenure.ErrOwnershipLost)
		require.NoError(t, <-alice.result)
		require.Less(t, time.Since(canceled), 25*time.Second)
	})
}

func TestRun_WritesNothingAtRest(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(10)
		client := s.start("alice").next()
		s.handle(client, 0, 9)
		s.requireNoEvents(client, time.Minute)

		before := s.read().Revision
		s.requireNoEvents(client, 20*time.Minute)
		require.Equal(t, before, s.read().Revision)
	})
}

func TestRun_CanBeCalledOnlyOnce(t *testing.T) {
	runSite(t, 1, func(s *site) {
		alice := s.start("alice")
		s.close(alice.next())
		require.ErrorContains(t, alice.Run(t.Context()), "already called")

		require.NoError(t, alice.Close(s.within(patience)))
		require.NoError(t, <-alice.result)
		require.Nil(t, alice.NextPartitionClient(s.within(patience)))
	})
}

func TestControls_PauseResetAndResume(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(10)
		alice := s.start("alice")
		client := alice.next()
		s.handle(client, 0, 9)

		require.NoError(t, admin.Pause(s.within(patience), s.records, s.read(), groups.Control{}, "0"))
		s.requireMoved(client)
		s.close(client)
		alice.requireNoClient(time.Minute)

		s.rewrite(tenure.At(4), tenure.CheckpointState{Reset: true})
		require.NoError(t, admin.Resume(s.within(patience), s.records, s.read(), "0"))
		s.receive(alice.next(), 5, 9)
	})
}

func TestControls_RewriteOfSamePositionReplaysWhatFollows(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(20)
		alice := s.start("alice")
		client := alice.next()
		s.handle(client, 0, 9)
		last := s.receive(client, 10, 19)

		// The first rewrite replaces her own checkpoint, and the second an operator's.
		for range 2 {
			elapse(time.Second)
			s.rewrite(s.read().Checkpoints.Get("0").Position, tenure.CheckpointState{})
			require.ErrorIs(t, client.UpdateCheckpoint(s.within(patience), last, nil), tenure.ErrOwnershipLost)
			s.close(client)

			client = alice.next()
			s.receive(client, 10, 19)
		}
	})
}

func TestControls_SkippedEventIsOmitted(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(10)
		skipped := []seqset.Range{{From: 2, To: 2}, {From: 7, To: 7}}
		s.rewrite(tenure.At(0), tenure.CheckpointState{Ahead: seqset.Encode(0, 0, skipped)})

		alice := s.start("alice")
		client := alice.next()
		events, err := client.ReceiveEvents(s.within(patience), 4, nil)
		require.NoError(t, err)
		require.Equal(t, []int64{1, 3, 4}, numbersOf(events))

		// The checkpoint passes the rest of the list on.
		require.NoError(t, client.UpdateCheckpoint(s.within(patience), events[2], nil))
		s.close(client)

		events, err = alice.next().ReceiveEvents(s.within(time.Second), 100, nil)
		require.NoError(t, err)
		require.Equal(t, []int64{5, 6, 8, 9}, numbersOf(events))
	})
}

func TestCheck_MovesPartitionOffBrokenMachine(t *testing.T) {
	runSite(t, 1, func(s *site) {
		breaks := time.Now().Add(time.Minute)
		check := func(context.Context) error {
			if time.Now().After(breaks) {
				return errors.New("no database")
			}

			return nil
		}

		client := s.startWith("alice", earliest(), balancer.Options{Check: check}).next()
		bob := s.start("bob")

		s.requireMoved(client)
		s.close(client)
		bob.next()
	})
}

func TestGrace_ReservesPartitionForRestart(t *testing.T) {
	runSite(t, 1, func(s *site) {
		withGrace := balancer.Options{Grace: time.Minute}
		alice := s.startWith("alice", earliest(), withGrace)
		client := alice.next()
		bob := s.start("bob")

		s.close(client)
		require.NoError(t, alice.Close(s.within(patience)))
		bob.requireNoClient(30 * time.Second)

		s.startWith("alice", earliest(), withGrace).next()
	})
}

func TestLag_IsPublishedInEventsAndSeconds(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(100)
		s.handle(s.start("alice").next(), 0, 9)
		elapse(40 * time.Second)

		lag := s.read().LagOf("0")
		require.EqualValues(t, 90, lag.Events)
		require.InDelta(t, 33, *lag.Seconds, 5)
	})
}

func TestLoad_IsStoredWithCheckpoints(t *testing.T) {
	runSite(t, 1, func(s *site) {
		client := s.start("alice").next()
		for n := range int64(400) {
			s.hub.add(1)
			s.handle(client, n, n)
			elapse(time.Second)
		}

		require.InDelta(t, 60, *s.read().Checkpoints.Get("0").State.Arrivals, 2)
	})
}

func TestStallLimit_EndsClientOfHungProgram(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(10)
		alice := s.startWith("alice", earliest(), balancer.Options{StallLimit: 5 * time.Second})
		client := alice.next()

		// A call that waits for events is no stall.
		s.handle(client, 0, 9)
		s.requireNoEvents(client, time.Minute)

		s.hub.add(10)
		s.receive(client, 10, 19)
		s.receive(s.start("bob").next(), 10, 19)
		s.requireMoved(client)
	})
}

func TestReady_AfterProgramAsksForNextBatch(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(100)
		alice := s.start("alice")
		client := alice.next()

		s.receive(client, 0, 9)
		elapse(10 * time.Second)
		require.Error(t, alice.Ready())

		s.receive(client, 10, 19)
		require.NoError(t, alice.Ready())
	})
}

func TestReady_WhenAllPartitionsAreIdle(t *testing.T) {
	runSite(t, 1, func(s *site) {
		alice := s.start("alice")
		client := alice.next()

		s.requireNoEvents(client, settleTime-time.Second)
		require.Error(t, alice.Ready())

		s.requireNoEvents(client, 2*time.Second)
		require.NoError(t, alice.Ready())
	})
}

func TestReady_NeverWhileProgramFailsEachBatch(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(10)
		alice := s.start("alice")

		for range 10 {
			client := alice.next()
			s.receive(client, 0, 9)
			s.close(client)
		}

		require.Error(t, alice.Ready())
	})
}

func TestReady_NeverWhileHubRefusesLinks(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.refuse(errors.New("amqp:not-found"))
		alice := s.start("alice")

		s.requireNoEvents(alice.next(), 5*time.Minute)
		require.Error(t, alice.Ready())
	})
}
