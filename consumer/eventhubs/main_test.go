package eventhubs

import (
	"os"
	"testing"

	"go.uber.org/goleak"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

func TestMain(m *testing.M) {
	os.Exit(etcdtest.Run(m,
		// azeventhubs/v2 v2.0.2 leaves the token renewer of a client's management link behind when the client is closed.
		goleak.IgnoreTopFunction("github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2/internal."+
			"(*Namespace).startNegotiateClaimRenewer.func3")))
}
