package sdkadapter

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
)

func TestReceiveEvents_ReturnsWhatItHasAtDeadline(t *testing.T) {
	runSite(t, 1, func(s *site) {
		client := s.start("alice").next()
		s.requireNoEvents(client, time.Second)

		s.hub.add(3)
		events, err := client.ReceiveEvents(s.within(time.Second), 100, nil)
		require.NoError(t, err)
		require.Equal(t, []int64{0, 1, 2}, numbersOf(events))

		s.hub.add(1)
		s.receive(client, 3, 3)
	})
}

// The race detector finds it if the reader still looks at a batch.
func TestReceiveEvents_GivesBatchToProgram(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(20)
		client := s.start("alice").next()

		events, err := client.ReceiveEvents(s.within(patience), 10, nil)
		require.NoError(t, err)
		*events[9] = azeventhubs.ReceivedEventData{}
		clear(events)

		s.receive(client, 10, 19)
	})
}

func TestPartitionClient_RejectsInvalidArguments(t *testing.T) {
	runSite(t, 1, func(s *site) {
		client := s.start("alice").next()

		_, err := client.ReceiveEvents(s.within(patience), 0, nil)
		require.ErrorIs(t, err, tenure.ErrInvalidArgument)
		require.ErrorIs(t, client.UpdateCheckpoint(s.within(patience), nil, nil), tenure.ErrInvalidArgument)
	})
}

func TestMoveError_IsSDKTypeWithOwnText(t *testing.T) {
	t.Parallel()

	err := newMoveError()
	require.Equal(t, azeventhubs.ErrorCodeOwnershipLost, err.Code)
	require.EqualError(t, err, "(ownershiplost): "+moveError{}.Error())
}

func TestMove_WaitsForBatchAndCheckpoint(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(100)
		alice := s.start("alice")
		client := alice.next()
		last := s.receive(client, 0, 9)

		// The partition has to move while Alice handles her batch.
		bob := s.start("bob")
		s.pin("bob")
		bob.requireNoClient(10 * time.Second)

		// She gets no further events, but can still checkpoint.
		s.requireMoved(client)
		require.NoError(t, client.UpdateCheckpoint(s.within(patience), last, nil))
		require.Equal(t, "alice", s.owner())

		// Bob continues as soon as she has closed her client.
		s.close(client)
		closed := time.Now()
		s.receive(bob.next(), 10, 19)
		require.Less(t, time.Since(closed), time.Second)
		require.Empty(t, alice.logs.All())
	})
}

func TestMove_InterruptsCallThatWaitsForMoreEvents(t *testing.T) {
	runSite(t, 1, func(s *site) {
		client := s.start("alice").next()
		bob := s.start("bob")

		// Alice's call has three events when the move begins. She never sees them, so Bob repeats nothing.
		s.hub.add(3)
		time.AfterFunc(time.Second, func() { s.pin("bob") })
		s.requireMoved(client)

		s.close(client)
		s.receive(bob.next(), 0, 2)
	})
}

func TestMove_StoresCheckpointWhoseCallWasCanceled(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(10)
		alice := s.start("alice")
		client := alice.next()
		last := s.receive(client, 0, 9)

		// One signal cancels both Run and the checkpoint.
		alice.network.Delay(time.Millisecond)
		alice.cancel()
		err := client.UpdateCheckpoint(s.within(0), last, nil)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorIs(t, err, tenure.ErrOutcomeUnknown)

		s.close(client)
		require.NoError(t, <-alice.result)
		require.EqualValues(t, 9, s.checkpoint())
	})
}

func TestMove_EndsClientAfterDrainTimeout(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(10)
		alice := s.start("alice")
		client := alice.next()
		last := s.receive(client, 0, 9)

		// Alice hangs in her batch, so Bob takes over without her checkpoint.
		bob := s.start("bob")
		s.pin("bob")
		s.receive(bob.next(), 0, 9)
		require.True(t, alice.hasLogged("call takes more than half of the drain timeout"))

		// Her late checkpoint is rejected, with an error that both kinds of programs recognize.
		err := client.UpdateCheckpoint(s.within(patience), last, nil)
		require.ErrorIs(t, err, tenure.ErrOwnershipLost)
		require.ErrorAs(t, err, new(*azeventhubs.Error))
		require.EqualValues(t, -1, s.checkpoint())

		// Her process counts as hung until the client is closed.
		elapse(2 * time.Minute)
		require.Error(t, alice.Alive(s.within(patience)))

		s.close(client)
		elapse(time.Second)
		require.NoError(t, alice.Alive(s.within(patience)))
	})
}

func TestMove_DoesNotWaitForClientThatWasNeverTaken(t *testing.T) {
	runSite(t, 1, func(s *site) {
		alice := s.start("alice")
		elapse(20 * time.Second)
		require.Contains(t, alice.logs.All()[0].ContextMap()["remedy"], "NextPartitionClient")

		bob := s.start("bob")
		s.pin("bob")
		pinned := time.Now()
		bob.next()
		require.Less(t, time.Since(pinned), 2*time.Second)
	})
}

func TestClose_ReopensAtCheckpointAfterUpdateInterval(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(100)
		alice := s.start("alice")
		client := alice.next()
		last := s.receive(client, 0, 9)
		s.receive(client, 10, 19)

		// The reader fails. As with the SDK, its closed client can still store what it has handled.
		s.close(client)
		_, err := client.ReceiveEvents(s.within(patience), 1, nil)
		require.ErrorIs(t, err, errClosed)
		require.NoError(t, client.UpdateCheckpoint(s.within(patience), last, nil))

		alice.requireNoClient(defaultUpdateInterval - time.Second)
		s.handle(alice.next(), 10, 29)

		// But it cannot undo the checkpoint of its successor.
		require.ErrorIs(t, client.UpdateCheckpoint(s.within(patience), last, nil), tenure.ErrOwnershipLost)
		require.EqualValues(t, 29, s.checkpoint())
	})
}

func TestOutage_ClosesNoClient(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(100)
		alice := s.start("alice")
		client := alice.next()
		last := s.receive(client, 0, 9)

		// Alice's lease expires. Her checkpoint waits, and she gets no events, although the hub has more.
		alice.network.Refuse()
		stored := s.checkpointLater(client, last)
		elapse(10 * time.Second)
		s.requireNoEvents(client, time.Minute)
		require.Empty(t, stored)
		require.Empty(t, s.hub.levels(), "a successor could not take over from her link")

		// The same client goes on.
		alice.network.Heal()
		require.NoError(t, <-stored)
		require.EqualValues(t, 9, s.checkpoint())
		s.handle(client, 10, 19)
	})
}

func TestOutage_ResumesAfterCheckpointWithLostResponse(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(100)
		alice := s.start("alice")
		client := alice.next()
		last := s.receive(client, 0, 9)

		// etcd stores the checkpoint, but Alice does not learn that before her lease has expired.
		alice.network.Cut(etcdsim.ToClient)
		require.ErrorIs(t, client.UpdateCheckpoint(s.within(time.Minute), last, nil), tenure.ErrOutcomeUnknown)
		require.EqualValues(t, 9, s.checkpoint())

		// She must not take it for another owner's.
		alice.network.Heal()
		s.handle(client, 10, 19)
	})
}

func TestOutage_StoresLastCheckpointOfClosedClient(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(100)
		alice := s.start("alice")
		client := alice.next()
		last := s.receive(client, 0, 9)

		// The reader gives up on its checkpoint.
		alice.network.Refuse()
		require.ErrorIs(t, client.UpdateCheckpoint(s.within(time.Minute), last, nil), tenure.ErrOutcomeUnknown)
		s.close(client)

		alice.network.Heal()
		s.receive(alice.next(), 10, 19)
	})
}

func TestOutage_RejectsCheckpointAfterTakeover(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(100)
		alice := s.start("alice")
		client := alice.next()
		last := s.receive(client, 0, 9)

		// Only Alice is cut off, so Bob takes over.
		alice.network.Refuse()
		stored := s.checkpointLater(client, last)
		s.handle(s.start("bob").next(), 0, 49)

		alice.network.Heal()
		require.ErrorIs(t, <-stored, tenure.ErrOwnershipLost)
		s.requireMoved(client)
		require.EqualValues(t, 49, s.checkpoint())
	})
}

func TestOutage_ReplacesClientIfAnotherOwnerHasBeenThere(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(100)
		alice := s.start("alice")
		client := alice.next()
		last := s.receive(client, 0, 9)

		// Bob comes and goes while Alice is cut off.
		alice.network.Refuse()
		stored := s.checkpointLater(client, last)

		bob := s.start("bob")
		bobs := bob.next()
		s.handle(bobs, 0, 49)
		s.close(bobs)
		require.NoError(t, bob.Close(s.within(patience)))

		// She owns the partition again, but her checkpoint would undo his.
		alice.network.Heal()
		require.ErrorIs(t, <-stored, tenure.ErrOwnershipLost)
		s.requireMoved(client)

		// She never has two open clients.
		alice.requireNoClient(time.Minute)
		s.close(client)
		s.receive(alice.next(), 50, 59)
	})
}

func TestOutage_MoveRightAfterItWaitsForShortBatch(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(100)
		alice := s.start("alice")
		client := alice.next()
		bob := s.start("bob")

		// Alice is cut off, and gets a batch just before her lease is in doubt.
		alice.network.Cut(etcdsim.ToServer)
		s.receive(client, 0, 9)
		for !alice.hasLogged("partition ownership uncertain") {
			elapse(10 * time.Millisecond)
		}

		// Her renewal arrives after all, together with the news of a move.
		s.pin("bob")
		alice.network.Heal()
		bob.requireNoClient(600 * time.Millisecond)
		bob.next()
	})
}

func TestReceiveEvents_ChecksLeaseClock(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(100)
		alice := s.start("alice")
		client := alice.next()
		s.receive(client, 0, 9)
		elapse(time.Millisecond)

		// Her machine resumes after a minute. No timer has fired yet, and her link has events.
		alice.network.Refuse()
		alice.slept.Store(int64(time.Minute))
		s.requireNoEvents(client, time.Second)

		// Those are not lost.
		alice.network.Heal()
		s.receive(client, 10, 19)
	})
}

func TestEmptyEtcd_ClosesNoClient(t *testing.T) {
	t.Parallel()

	for name, outage := range map[string]time.Duration{"within the lease": time.Second, "after it": time.Minute} {
		t.Run(name, func(t *testing.T) {
			runSite(t, 1, func(s *site) {
				s.hub.add(100)
				client := s.start("alice").next()
				s.handle(client, 0, 9)
				last := s.receive(client, 10, 19)

				s.etcd.Stop()
				stored := s.checkpointLater(client, last)
				elapse(outage)
				s.etcd.RestoreWithBump(s.empty, 0)
				s.etcd.Start()

				require.NoError(t, <-stored)
				s.handle(client, 20, 29)
			})
		})
	}
}

func TestLink_IsReopenedWithoutProgramNoticing(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(10)
		alice := s.start("alice")
		client := alice.next()
		last := s.receive(client, 0, 9)

		// The hub fails. The operator sees why, and checkpoints still work.
		s.hub.refuse(errors.New("the hub is down"))
		s.requireNoEvents(client, time.Minute)
		require.True(t, alice.hasLogged("reading failed"))
		require.Contains(t, s.read().Failures["0"].Error, "the hub is down")
		require.NoError(t, client.UpdateCheckpoint(s.within(time.Second), last, nil))

		// The failure ends even if no event arrives.
		s.hub.refuse(nil)
		s.requireNoEvents(client, time.Minute)
		require.Empty(t, s.read().Failures)

		s.hub.add(10)
		s.receive(client, 10, 19)
	})
}

func TestLink_FailureDoesNotShortenMove(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(10)
		client := s.start("alice").next()
		last := s.receive(client, 0, 9)

		s.hub.refuse(errors.New("the hub is down"))
		bob := s.start("bob")
		s.pin("bob")
		bob.requireNoClient(10 * time.Second)

		require.NoError(t, client.UpdateCheckpoint(s.within(patience), last, nil))
	})
}

func TestLink_TakenByAnotherReaderEndsClient(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(10)
		alice := s.start("alice")
		client := alice.next()
		s.handle(client, 0, 9)
		before := s.hub.levels()

		s.hub.refuse(errStolen)
		s.requireMoved(client)
		s.hub.refuse(nil)
		s.close(client)

		// The next link follows a new claim, which shows that the partition is still hers.
		s.hub.add(10)
		s.receive(alice.next(), 10, 19)
		require.Greater(t, s.hub.levels()[0], before[0])
		require.Contains(t, alice.logs.FilterMessage("handler failed").All()[0].ContextMap()["error"], "own consumer group")
	})
}

func TestLink_TakenByResetIsNoFailure(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(10)
		alice := s.start("alice")
		client := alice.next()
		s.handle(client, 0, 9)

		// The command reads the event that it resets to, and then writes the checkpoint.
		s.hub.refuse(errStolen)
		s.requireMoved(client)
		s.close(client)
		s.hub.refuse(nil)
		elapse(time.Second)
		s.rewrite(tenure.At(4), tenure.CheckpointState{Reset: true})

		s.receive(alice.next(), 5, 9)
		require.False(t, alice.hasLogged("handler failed"))
	})
}

func TestLink_RejectedCredentialsReachProgramThatHasRead(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(10)
		alice := s.start("alice")
		client := alice.next()
		s.handle(client, 0, 9)

		rejected := &azeventhubs.Error{Code: azeventhubs.ErrorCodeUnauthorizedAccess}
		s.hub.refuse(rejected)
		_, err := client.ReceiveEvents(s.within(patience), 1, nil)
		require.Same(t, rejected, err)

		// As with the SDK, a link that never opens does not.
		s.close(client)
		s.requireNoEvents(alice.next(), time.Minute)
	})
}

func TestLink_StartsOverAtForeignOffset(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(10)
		s.rewrite(tenure.At(4).WithOffset("40"), tenure.CheckpointState{})

		s.hub.refuse(errors.New("com.microsoft:georeplication:invalid-offset"))
		client := s.start("alice").next()
		s.requireNoEvents(client, time.Second)

		s.hub.refuse(nil)
		s.receive(client, 0, 9)
	})
}

func TestLink_NamesRemedyForRejectedCheckpoint(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.rewrite(tenure.At(400).WithOffset("4000"), tenure.CheckpointState{})
		s.hub.refuse(errors.New("com.microsoft:argument-error"))

		s.requireNoEvents(s.start("alice").next(), time.Minute)
		require.Contains(t, s.read().Failures["0"].Error, "tenure checkpoint reset ns/orders/billing 0 --to earliest")
	})
}
