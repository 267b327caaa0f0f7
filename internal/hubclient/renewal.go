package hubclient

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
)

// LinkAcceptedAfter is how long a link must stay open without an event to count as accepted. Event Hubs rejects a link
// immediately.
const LinkAcceptedAfter = 10 * time.Second

// ErrUnauthorized means that Event Hubs rejected the client's key, SAS token or identity, or that the client has no
// permission to read.
var ErrUnauthorized = errors.New("event hubs rejects the client")

// ErrRenewed means that a call has failed with a client that was replaced in the meantime. The call must be retried.
var ErrRenewed = errors.New("the connection string has been replaced")

// errOtherHub means that the file with the connection string names another hub. The client cannot follow it, because
// the readers would continue there at the positions of this one.
var errOtherHub = errors.New(
	"the file now has the connection string of another event hub: restart the process to use it")

// Renew handles err from a call that was made with the SDK client used. If Event Hubs rejected the connection string
// and its file has changed, Renew creates a new client. It returns ErrRenewed if used is no longer the current client.
// Otherwise it returns err, with a remedy if the credentials were rejected or the hub was replaced. operation names the
// call in AuthFailures.
func (c *Client) Renew(ctx context.Context, used *azeventhubs.ConsumerClient, operation string, err error) error {
	c.renewing.Lock()
	defer c.renewing.Unlock()

	// When a key is regenerated, the calls of all partitions fail. The first one to get here replaces the client and
	// closes the old one, which may fail the others with any error. They only need to retry.
	if c.SDK() != used {
		c.AuthFailures.Accepted(operation)
		return ErrRenewed
	}

	if c.isClosed {
		return err
	}

	if !isUnauthorized(err) {
		return c.explainIfReplaced(operation, err)
	}

	if c.tokens != nil {
		c.tokens.forget()
	}

	if fileErr := c.reloadClient(); fileErr != nil {
		remedy := fmt.Errorf("%w: %s: %w", ErrUnauthorized, c.credentials, fileErr)

		// Health checks are public, so they get the remedy without the text from Event Hubs.
		c.AuthFailures.Rejected(operation, remedy)
		return fmt.Errorf("%w: %w", remedy, err)
	}

	// Closing the old client makes its other users fail, and continue with the new one.
	_ = used.Close(context.WithoutCancel(ctx))

	c.AuthFailures.Accepted(operation)
	return ErrRenewed
}

// LinkFailed is [Client.Renew] for the error of a link.
func (c *Client) LinkFailed(ctx context.Context, used *azeventhubs.ConsumerClient, err error) error {
	return c.Renew(ctx, used, c.readOperation(), err)
}

// LinkAccepted ends the rejections that LinkFailed has recorded.
func (c *Client) LinkAccepted() { c.AuthFailures.Accepted(c.readOperation()) }

func (c *Client) readOperation() string {
	return "reading event hub " + c.group.Namespace + "/" + c.group.Stream
}

// explainIfReplaced adds a remedy to err if the hub is gone, and the file now names another one. That happens after the
// failover of an IoT Hub. Waiting cannot help then, so the failure counts as a rejection.
func (c *Client) explainIfReplaced(operation string, err error) error {
	isGone := isMistake(err) || IsPassing(err)
	if c.file == "" || !isGone || errors.Is(err, context.Canceled) {
		return err
	}

	// A file that cannot be used explains nothing.
	text, _ := readSecret(c.file)
	if parsed, parseErr := azeventhubs.ParseConnectionString(text); parseErr != nil || c.isSameHub(parsed) {
		return err
	}

	remedy := fmt.Errorf("%s: %w", c.credentials, errOtherHub)
	c.AuthFailures.Rejected(operation, remedy)

	return fmt.Errorf("%w: %w", remedy, err)
}

func (c *Client) isSameHub(parsed azeventhubs.ConnectionStringProperties) bool {
	isSameNamespace := strings.EqualFold(parsed.FullyQualifiedNamespace, c.transport.target.namespace)
	return isSameNamespace && (parsed.EntityPath == nil || strings.EqualFold(*parsed.EntityPath, c.group.Stream))
}

// reloadClient creates a new client if the file with the connection string has changed. Otherwise it returns the remedy
// as an error. The caller holds c.renewing.
func (c *Client) reloadClient() error {
	if c.file == "" {
		return errors.New("it needs the Listen right, or, for an identity, the role Azure Event Hubs Data Receiver")
	}

	text, err := readSecret(c.file)
	switch {
	case err != nil:
		return err
	case text == *c.secret.Load():
		return errors.New("write a connection string with the Listen right to the file")
	}

	parsed, err := azeventhubs.ParseConnectionString(text)
	if err != nil {
		// The SDK's error may contain a key.
		return errors.New("the file has no valid connection string")
	}

	if !c.isSameHub(parsed) {
		return errOtherHub
	}

	client, err := c.newSDK(&text, c.transport)
	if err != nil {
		return errors.New("the connection string in the file cannot be used")
	}

	c.secret.Store(&text)
	c.current.Store(client)
	return nil
}
