package eventhubs

import (
	"strings"
	"testing"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"
)

// Generic AMQP clients send other bodies than one data section. These must count toward BufferBytes too.
func TestSize_CoversEachKindOfBody(t *testing.T) {
	t.Parallel()
	half := strings.Repeat("x", 100<<10)

	for name, body := range map[string]azeventhubs.AMQPAnnotatedMessageBody{
		"two sections": {Data: [][]byte{[]byte(half), []byte(half)}},
		"text":         {Value: half + half},
		"bytes":        {Value: []byte(half + half)},
		"numbers":      {Value: make([]int64, 25<<10)},
		"map":          {Value: map[string]any{"a": half, "b": []any{nil, half}}},
		"sequence":     {Sequence: [][]any{{half}, {half}}},
	} {
		size := sizeOf(&azeventhubs.ReceivedEventData{RawAMQPMessage: &azeventhubs.AMQPAnnotatedMessage{Body: body}})
		require.InDelta(t, eventOverhead+200<<10, size, 10, name)
	}
}
