package hubclient

import (
	"context"
	"errors"
	"fmt"
	"net/http"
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

// isUnauthorized reports whether err is an authentication or authorization failure. For queries, the SDK does not
// export the type of the error.
func isUnauthorized(err error) bool {
	var answer interface{ RPCCode() int }
	hub, known := errors.AsType[*azeventhubs.Error](err)
	return known && hub.Code == azeventhubs.ErrorCodeUnauthorizedAccess ||
		errors.As(err, &answer) && answer.RPCCode() == http.StatusUnauthorized
}

// query sends a request to the hub with the SDK's client, and retries if the connection string was replaced.
func (c *Client) query(ctx context.Context, request func(*azeventhubs.ConsumerClient) error) error {
	what := "querying event hub " + c.group.Namespace + "/" + c.group.Stream
	for {
		used := c.SDK()
		err := request(used)
		if err == nil {
			c.AuthFailures.Accepted(what)
			return nil
		}

		if err = c.Renew(ctx, used, what, err); !errors.Is(err, ErrRenewed) {
			return err
		}
	}
}

// Renew handles err from a call that was made with the SDK client used. If Event Hubs rejected the connection string
// and its file has changed, Renew creates a new client. It returns ErrRenewed if used is no longer the current client.
// Otherwise it returns err, with a remedy if the credentials were rejected.
func (c *Client) Renew(ctx context.Context, used *azeventhubs.ConsumerClient, what string, err error) error {
	c.renewing.Lock()
	defer c.renewing.Unlock()

	if c.SDK() == used {
		if !isUnauthorized(err) {
			return err
		}

		if fileErr := c.reloadClient(); fileErr != nil {
			remedy := fmt.Errorf("%w: %s: %w", ErrUnauthorized, c.credentials, fileErr)

			// Health checks are public, so they do not quote Event Hubs.
			c.AuthFailures.Refused(what, remedy)
			return fmt.Errorf("%w: %w", remedy, err)
		}

		// Other users of the client continue with the new one.
		_ = used.Close(context.WithoutCancel(ctx))
	}

	c.AuthFailures.Accepted(what)
	return ErrRenewed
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
	case text == c.secret:
		return errors.New("write a connection string with the Listen right to the file")
	}

	parsed, err := azeventhubs.ParseConnectionString(text)
	if err != nil {
		// The SDK's error may contain a key.
		return errors.New("the file has no valid connection string")
	}

	hub := ""
	if parsed.EntityPath == nil {
		hub = c.group.Stream
	}

	if !strings.EqualFold(parsed.FullyQualifiedNamespace, c.transport.namespace) ||
		hub == "" && !strings.EqualFold(*parsed.EntityPath, c.group.Stream) {
		return errors.New("the file now has the connection string of another event hub: restart the process to use it")
	}

	options := c.transport.options
	options.InstanceID = c.InstanceID()
	client, err := azeventhubs.NewConsumerClientFromConnectionString(text, hub, c.group.Name, &options)
	if err != nil {
		return errors.New("the connection string in the file cannot be used")
	}

	c.secret = text
	c.current.Store(client)
	return nil
}
