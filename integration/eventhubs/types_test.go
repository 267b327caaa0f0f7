//go:build integration

package eventhubs_test

import (
	"context"
	"encoding/hex"
	"strings"
	"testing"

	"github.com/Azure/go-amqp"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/consumer/eventhubs"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
)

// Events as clients in other languages encode them. The Go SDK cannot send some of them.
const (
	// The body is {"ok":true}.
	jsonEvent = "005375 a0 0b 7b226f6b223a747275657d"
	// The property price is 7m in C#.
	decimalEvent = "005374 d1 0000001c 00000002 a1 05 7072696365 94 30400000000000000000000000000007" + jsonEvent
	// The property grade is 'A' in C#.
	charEvent = "005374 d1 00000010 00000002 a1 05 6772616465 73 00000041" + jsonEvent
	// The partition key is 42.
	numberEvent = "005372 d1 0000001e 00000002 a3 13 782d6f70742d706172746974696f6e2d6b6579 71 0000002a" + jsonEvent
	// The name of a property is null.
	namelessEvent = "005374 d1 00000008 00000002 40 a1 01 41" + jsonEvent
)

// sendRaw sends encoded events to partition 0, in one batch in the format of the SDKs.
func (s *hubTest) sendRaw(events ...string) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), awaitTimeout)
	defer cancel()
	conn, err := amqp.Dial(ctx, "amqp://"+s.hub.Address(), &amqp.ConnOptions{SASLType: amqp.SASLTypeAnonymous()})
	require.NoError(s.t, err)
	defer func() { _ = conn.Close() }() // The hub has received everything.
	session, err := conn.NewSession(ctx, nil)
	require.NoError(s.t, err)
	sender, err := session.NewSender(ctx, s.hub.Hub()+"/Partitions/0", nil)
	require.NoError(s.t, err)
	const batchFormat = 0x80013700
	batch := &amqp.Message{Format: batchFormat}
	for _, event := range events {
		raw, err := hex.DecodeString(strings.ReplaceAll(event, " ", ""))
		require.NoError(s.t, err)
		batch.Data = append(batch.Data, raw)
	}
	require.NoError(s.t, sender.Send(ctx, batch, nil))
}

// Producers in other languages send types that the SDK for Go cannot decode. The consumer gets these events in order,
// with such values as text.
func TestEventHubs_ConvertsTypesOfOtherSDKs(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 1})
	s.sendRaw(jsonEvent, numberEvent, jsonEvent, decimalEvent, charEvent, jsonEvent)
	var a program
	a.handle = func(_ context.Context, event hubEvent) error {
		if string(event.Body) != `{"ok":true}` {
			t.Errorf("event %d has the body %q", event.SequenceNumber, event.Body)
		}
		switch event.SequenceNumber {
		case 1:
			if event.PartitionKey == nil || *event.PartitionKey != "42" {
				t.Errorf("the partition key is %v", event.PartitionKey)
			}
		case 3:
			if event.Properties["price"] != "7" {
				t.Errorf("the price is %v", event.Properties["price"])
			}
		case 4:
			if event.Properties["grade"] != "A" {
				t.Errorf("the grade is %v", event.Properties["grade"])
			}
		}
		return nil
	}
	s.join("a", a)
	s.awaitAll()
	s.requireOnceInOrder()
}

// An event that cannot be decoded blocks its partition. Earlier events are handled, and the error names the event and
// the solution.
func TestEventHubs_UndecodableEventBlocksPartition(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 1})
	s.sendRaw(jsonEvent, jsonEvent, namelessEvent, jsonEvent)
	failed := newFailureRecorder()
	p := program{}
	p.options.OnEvent = failed.record
	a := s.join("a", p)
	err := failed.await(t, eventhubs.ErrUndecodable)
	require.ErrorContains(t, err, "tenure event skip 'localhost/orders/$default' 0 2")
	a.stop()
	require.Equal(t, int64(1), s.reached["0"])
	s.requireOnceInOrder()
}
