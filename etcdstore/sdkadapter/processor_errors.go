package sdkadapter

import (
	"context"
	"errors"
	"fmt"
	"net"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/Azure/go-amqp"
)

// Reasons why a client stores no more checkpoints. They complete the error of [PartitionClient.UpdateCheckpoint].
var (
	errDeparted = errors.New("this process no longer owns it")
	errReplaced = errors.New("it starts again at its checkpoint")
	errTooLate  = errors.New("its client was closed first")
	errStopped  = errors.New("the Processor has stopped")
)

// errClosed is the error of ReceiveEvents after the program has closed the client.
var errClosed = errors.New("sdkadapter: the partition's client is closed")

// newMoveError returns the error of a client whose partition moves or restarts.
//
// It must be the SDK's type, and not wrap it, because some programs assert that type. But a value that we create prints
// "unknown error", and only the SDK can give it a text. So we let the SDK convert the error of a client whose dialer
// fails with ours. That client never connects.
func newMoveError() *azeventhubs.Error {
	converted, ok := errors.AsType[*azeventhubs.Error](receiveFailingWith(moveError{}))
	if !ok {
		converted = new(azeventhubs.Error)
	}

	converted.Code = azeventhubs.ErrorCodeOwnershipLost

	return converted
}

// receiveFailingWith returns the error of a receive whose dialer fails.
func receiveFailingWith(dialErr error) error {
	const nowhere = "Endpoint=sb://nowhere.invalid;SharedAccessKeyName=none;SharedAccessKey=none"

	client, err := azeventhubs.NewConsumerClientFromConnectionString(nowhere, "none", "none",
		&azeventhubs.ConsumerClientOptions{
			RetryOptions: azeventhubs.RetryOptions{MaxRetries: -1},
			NewWebSocketConn: func(context.Context, azeventhubs.WebSocketConnParams) (net.Conn, error) {
				return nil, dialErr
			},
		})
	if err != nil {
		return fmt.Errorf("create the client: %w", err)
	}

	partition, err := client.NewPartitionClient("none", nil)
	if err == nil {
		_, err = partition.ReceiveEvents(context.Background(), 1, nil)
	}

	return fmt.Errorf("receive: %w", err)
}

// moveError has the text of newMoveError. To the SDK, it is the failure of a link.
type moveError struct{}

func (moveError) Error() string {
	return "the partition moves or restarts, which is normal: close its client, and keep running"
}

func (moveError) Unwrap() error { return new(amqp.LinkError) }
