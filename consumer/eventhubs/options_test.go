package eventhubs

import (
	"testing"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
)

func TestOptions_AllProblemsAreReported(t *testing.T) {
	t.Parallel()
	two := azeventhubs.StartPosition{Earliest: new(true), Offset: new("7")}
	_, err := FromConnectionString("Endpoint=sb://ns/;SharedAccessKeyName=n;SharedAccessKey=a2V5", "orders", "billing",
		&Options{SilenceLimit: -1, StartPositions: azeventhubs.StartPositions{
			Default: two, PerPartition: map[string]azeventhubs.StartPosition{"3": two},
		}})
	require.ErrorIs(t, err, tenure.ErrInvalidArgument)
	for _, field := range []string{"SilenceLimit", "StartPositions.Default", `StartPositions.PerPartition["3"]`} {
		require.ErrorContains(t, err, "Options."+field)
	}
}

// Without these two, a consumer of an event hub would silently balance by count.
func TestStream_IsDenseAndKnowsItsLag(t *testing.T) {
	t.Parallel()
	const connectionString = "Endpoint=sb://ns/;SharedAccessKeyName=n;SharedAccessKey=a2V5"
	stream, err := FromConnectionString(connectionString, "orders", "billing", nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, stream.Close()) })

	require.True(t, stream.Source().Dense)
	require.NotNil(t, stream.Source().Lag)
}
