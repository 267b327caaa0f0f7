package hubsim

// LeakedBySDK is the function of a goroutine that a check for leaks must ignore. azeventhubs/v2 v2.0.2 does not stop
// the token renewal of a client's management link when the client is closed.
const LeakedBySDK = "github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2/internal." +
	"(*Namespace).startNegotiateClaimRenewer.func3"
