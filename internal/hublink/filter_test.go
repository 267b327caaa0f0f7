package hublink

import (
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"
)

func TestFilter_DropsOnlyOldEvents(t *testing.T) {
	t.Parallel()

	event := func(number, second int64) *azeventhubs.ReceivedEventData {
		return &azeventhubs.ReceivedEventData{SequenceNumber: number, EnqueuedTime: new(time.Unix(second, 0))}
	}

	// The SDK reattaches between two calls for one page.
	var f Filter
	kept, old := f.Apply([]*azeventhubs.ReceivedEventData{event(5, 50), event(4, 40), event(5, 50), event(6, 50)})
	require.Equal(t, []*azeventhubs.ReceivedEventData{event(5, 50), event(6, 50)}, kept)
	require.Equal(t, 2, old)

	// After a forced failover, a new event has an old number.
	kept, _ = f.Apply([]*azeventhubs.ReceivedEventData{event(3, 900)})
	require.Len(t, kept, 1)
}
