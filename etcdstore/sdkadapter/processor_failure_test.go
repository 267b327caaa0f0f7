package sdkadapter

import (
	"errors"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"
)

// failFirstBatch lets a program fail three times on the first ten events.
func (s *site) failFirstBatch(p *program) {
	for range 3 {
		client := p.next()
		s.receive(client, 0, 9)
		s.close(client)
	}
}

func TestFailure_IsPublishedUntilClientStaysOpen(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(100)
		alice := s.start("alice")

		// The program always fails in its second batch.
		for range 3 {
			client := alice.next()
			s.receive(client, 0, 9)
			s.receive(client, 10, 19)
			s.close(client)
		}

		client := alice.next()
		s.receive(client, 0, 9)
		s.receive(client, 10, 19)
		elapse(time.Second)
		require.Equal(t, errAbandoned.Error(), s.read().Failures["0"].Error)

		// This program checkpoints rarely.
		s.receive(client, 20, 99)
		s.requireNoEvents(client, recoveryTime)
		require.Empty(t, s.read().Failures)
	})
}

func TestFailure_IsNotCausedByShutdown(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(10)
		alice := s.start("alice")
		client := alice.next()
		s.receive(client, 0, 9)

		// The program stops its readers first, and Run afterwards.
		s.close(client)
		elapse(time.Second)
		require.NoError(t, alice.Close(s.within(patience)))
		require.Empty(t, alice.logs.All())
	})
}

func TestFailure_EndsWithCheckpoint(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(10)
		alice := s.start("alice")
		s.failFirstBatch(alice)

		s.handle(alice.next(), 0, 4)
		elapse(time.Second)
		require.Empty(t, s.read().Failures)
	})
}

func TestFailure_EndsWhenEventsExpire(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(10)
		alice := s.start("alice")
		s.failFirstBatch(alice)

		s.hub.change(func() { s.hub.expired = 10 })
		s.requireNoEvents(alice.next(), 2*recoveryTime)
		require.Empty(t, s.read().Failures)
	})
}

func TestFailure_IsNotCausedByProgramThatMakesProgress(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(100)
		alice := s.start("alice")

		// The program has time for half of each batch, and remembers only sequence numbers.
		for first := int64(0); first < 50; first += 5 {
			client := alice.next()
			s.receive(client, first, first+9)

			handled := &azeventhubs.ReceivedEventData{SequenceNumber: first + 4}
			require.NoError(t, client.UpdateCheckpoint(s.within(patience), handled, nil))
			s.close(client)
		}

		alice.next()
		elapse(time.Second)
		require.Empty(t, s.read().Failures)
		require.Empty(t, alice.logs.All())
	})
}

func TestFailure_IsPublishedIfProgramReceivesAheadOfItsWork(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(10)
		alice := s.start("alice")

		// Each attempt takes longer than recoveryTime.
		for round := range int64(3) {
			client := alice.next()
			s.receive(client, 0, 9+round)
			s.requireNoEvents(client, 2*recoveryTime)
			require.Equal(t, round > 0, len(s.read().Failures) > 0)
			s.close(client)
			s.hub.add(1)
		}
	})
}

func TestFailure_IsPublishedIfProgramNeverReceives(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(10)
		alice := s.start("alice")

		for range 3 {
			s.close(alice.next())
		}

		require.Equal(t, errAbandoned.Error(), s.read().Failures["0"].Error)
	})
}

func TestFailure_IsPublishedIfProgramCancelsItsFirstCall(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(10)
		alice := s.start("alice")

		for range 5 {
			client := alice.next()
			_, _ = client.ReceiveEvents(s.within(0), 10, nil)
			s.close(client)
		}

		require.Equal(t, errAbandoned.Error(), s.read().Failures["0"].Error)
	})
}

func TestFailure_IsNotCausedByClosingIdleClients(t *testing.T) {
	runSite(t, 1, func(s *site) {
		alice := s.start("alice")

		for range 3 {
			client := alice.next()
			s.requireNoEvents(client, time.Second)
			s.close(client)
		}

		require.Empty(t, s.read().Failures)
	})
}

func TestFailure_OutlastsOneOfTheLink(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(10)
		alice := s.start("alice")
		s.failFirstBatch(alice)

		s.hub.refuse(errors.New("server busy"))
		client := alice.next()
		elapse(time.Second)
		since := s.read().Failures["0"].Since

		s.hub.refuse(nil)
		s.receive(client, 0, 9)
		elapse(recoveryTime / 2)

		failure := s.read().Failures["0"]
		require.Equal(t, errAbandoned.Error(), failure.Error)
		require.Equal(t, since, failure.Since)
	})
}
