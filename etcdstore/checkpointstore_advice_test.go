package etcdstore

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap/zapcore"

	"github.com/tenure-go/tenure"
)

// Behind a gateway, the program has chosen the namespace. Without a connection string, the advised command would send
// the operator's Azure token there.
func TestMissingOffset_AdviceNeedsConnectionStringOutsideAzure(t *testing.T) {
	t.Parallel()

	remedyIn := func(namespace string) any {
		group := tenure.Group{Namespace: namespace, Stream: "orders", Name: "billing"}
		fields := zapcore.NewMapObjectEncoder()
		for _, field := range missingOffsetFields(tenure.Checkpoint{Group: group, PartitionID: "0", Position: tenure.At(5)}) {
			field.AddTo(fields)
		}

		return fields.Fields["remedy"]
	}

	require.Contains(t, remedyIn("stranger.invalid"), "--source eventhubs --connection-string-file FILE")
	require.NotContains(t, remedyIn("ns.servicebus.windows.net"), "--connection-string-file")
}
