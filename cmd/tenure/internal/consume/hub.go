package consume

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"syscall"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/azidentity"
	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/hubconn"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/consumer/eventhubs"
	"github.com/tenure-go/tenure/internal/background"
	"github.com/tenure-go/tenure/internal/hubclient"
)

// hubTimeout bounds a request to Event Hubs, including its retries. By default the SDK retries for minutes.
const hubTimeout = 30 * time.Second

// rejectionWait is how long Event Hubs gets to reject a link that has no event to receive.
const rejectionWait = 5 * time.Second

// HubHelp describes --source eventhubs.
const HubHelp = `Event Hubs: --group names the event hub and its consumer group, such as
'orders/$Default'. Set EVENTHUB_CONNECTION_STRING, or put the connection string into a file that
--connection-string-file or EVENTHUB_CONNECTION_STRING_FILE names. To use this machine's Azure
identity instead (environment, workload identity, managed identity, az login), give --group as
NAMESPACE/HUB/GROUP. For a private cloud or a proxy, also list its host in TENURE_AZURE_TOKEN_HOSTS.
If only port 443 is open, add TransportType=AmqpWebSockets to the connection string. The command
then also uses HTTPS_PROXY.`

// openHub opens a group's event hub. file is the path of the connection string, and may be empty.
func openHub(file string, r Request) (*Client, error) {
	credentials, err := hubconn.FindCredentials(file, r.Lookup, r.Log)
	if err != nil {
		return nil, err
	}

	if r.Group.Namespace == tenure.NewGroup("", "").Namespace {
		// GROUP was given without a namespace.
		r.Group.Namespace = ""
	}

	if r.Group.Stream == "" {
		parsed, _ := azeventhubs.ParseConnectionString(credentials.ConnectionString)
		if parsed.EntityPath == nil {
			return nil, problem.Misuse("--group is missing, and no connection string names an event hub",
				"Give the event hub and a consumer group, such as --group orders/support. For files, give --source files:DIR.")
		}

		r.Group.Stream = *parsed.EntityPath
		r.Group.Name = azeventhubs.DefaultConsumerGroup
	}

	if r.OwnerID == "" && r.Owners == nil {
		// The command only asks for positions or events, which are the same in every consumer group. In the group's own, the
		// owners' links may have owner levels, and Event Hubs would reject ours.
		r.Group.Name = azeventhubs.DefaultConsumerGroup
	}

	client, err := credentials.Open(r.Group, r.OwnerID, nil)
	if err != nil {
		return nil, err
	}

	return &Client{Client: client, from: r.From, owners: r.Owners, log: r.Log}, nil
}

// Client is an Event Hubs client that returns actionable errors.
type Client struct {
	*hubconn.Client

	from   azeventhubs.StartPosition
	owners map[string]tenure.Ownership // by partition; this client may disconnect them for a second
	log    *zap.Logger
}

// Check requests the hub's properties. It returns problems as a [problem.Error].
func (c *Client) Check(ctx context.Context) error {
	c.log.Info("connecting to Event Hubs", zap.String("address", c.Endpoint),
		zap.String("event_hub", c.Group().Stream))

	bounded, cancel := context.WithTimeout(ctx, hubTimeout)
	defer cancel()

	if _, err := c.GetEventHubProperties(bounded, nil); err != nil {
		if ctx.Err() != nil {
			return ctx.Err()
		}

		return c.explain(err)
	}

	return nil
}

// PartitionIDs returns the hub's partitions, of which there is at least one.
func (c *Client) PartitionIDs(ctx context.Context) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, hubTimeout)
	defer cancel()

	properties, err := c.GetEventHubProperties(ctx, nil)
	switch {
	case err != nil:
		return nil, c.explain(err)
	case len(properties.PartitionIDs) == 0:
		return nil, c.explain(errors.New("it reports no partitions"))
	}

	return properties.PartitionIDs, nil
}

// CheckConsumerGroup returns an error if the hub lacks the client's consumer group, or if a processor reads the
// partition in it. Only a link can tell.
//
// If the partition is empty, a link that is not rejected within rejectionWait counts as a success. A wrong name goes
// unnoticed if the hub has a consumer group of that name.
func (c *Client) CheckConsumerGroup(ctx context.Context, partition string) error {
	bounded, cancel := context.WithTimeout(ctx, hubTimeout)
	defer cancel()

	properties, err := c.GetPartitionProperties(bounded, partition, nil)
	if err != nil {
		return c.explain(err)
	}

	// The SDK does not report that a link is open. If no event can arrive, we can only wait a while for a rejection.
	if properties.IsEmpty {
		bounded, cancel = context.WithTimeout(ctx, rejectionWait)
		defer cancel()
	}

	_, err = c.receiveAt(bounded, partition, azeventhubs.StartPosition{Earliest: new(true)}, nil)
	switch {
	case err == nil, properties.IsEmpty && errors.Is(err, context.DeadlineExceeded):
		return nil
	case hubclient.IsMissing(err):
		return c.noConsumerGroup("the group's name")
	case hubclient.IsLinkOwned(err):
		return c.inUse(partition, advice.Text("Check the group's name, or stop that program first."))
	}

	return c.explain(err)
}

// noConsumerGroup returns a [problem.Error] that advises to check a setting.
func (c *Client) noConsumerGroup(setting string) error {
	return &problem.Error{
		Kind: problem.EventHubs, Do: advice.Text("Check " + setting + ", or create the consumer group."),
		What: fmt.Sprintf("event hub %q has no consumer group %q", c.Group().Stream, c.Group().Name),
	}
}

// outlast repeats a request until it succeeds, fails for good, or ctx is canceled.
func (c *Client) outlast(ctx context.Context, request func(context.Context) error) error {
	for {
		err := request(ctx)
		if ctx.Err() != nil || !c.ShouldRetry(err) {
			return err
		}

		c.log.Warn("event hubs cannot be reached (will retry)", zap.Error(err))
		if !background.Pause(ctx, reopenPause) {
			return err
		}
	}
}

// explain converts a service or connection error to a [problem.Error].
func (c *Client) explain(err error) error {
	hubError := func(what, do string) error {
		return &problem.Error{Kind: problem.EventHubs, What: what, Do: advice.Text(do), Err: err}
	}

	hub := c.Group().Stream
	namespace := c.Group().Namespace

	var unknownHost *net.DNSError
	var authFailure *azidentity.AuthenticationFailedError
	var service *azeventhubs.Error
	switch {
	case hubclient.IsMissing(err):
		return hubError(fmt.Sprintf("there is no event hub %q in %s", hub, namespace),
			"Check the name of the group.")
	case errors.As(err, &authFailure), strings.Contains(err.Error(), "DefaultAzureCredential"):
		return hubError("no Azure identity works", "Log in (az login), set up a managed or workload identity, or use a "+
			"connection string.")
	case errors.Is(err, eventhubs.ErrUnauthorized),
		errors.As(err, &service) && service.Code == azeventhubs.ErrorCodeUnauthorizedAccess:
		return hubError(fmt.Sprintf("%s does not let this client listen to %q", namespace, hub),
			"A connection string needs a key with the Listen right; an identity needs the role Azure Event Hubs Data "+
				"Receiver.")
	case errors.As(err, &unknownHost):
		return hubError(fmt.Sprintf("the name %s cannot be resolved", c.Group().Namespace),
			"Check the namespace and this machine's DNS.")
	case errors.Is(err, syscall.ECONNREFUSED):
		return hubError("nothing listens at "+c.Endpoint,
			"Check the namespace and its port, and that the service or emulator runs. Also check the flag: "+
				hubclient.ClosedAdvice+".")
	case hubclient.IsClosed(err):
		return hubError(c.Endpoint+" has closed the connection",
			"A proxy may not be ready. Otherwise check the port and the flag: "+hubclient.ClosedAdvice+".")
	case hubclient.IsNetworkError(err):
		return hubError(c.Endpoint+" cannot be reached", "Check the namespace, and that no firewall blocks the connection. "+
			"With TransportType=AmqpWebSockets in the connection string, only port 443 is needed, and HTTPS_PROXY is used.")
	case errors.Is(err, context.DeadlineExceeded):
		return hubError(fmt.Sprintf("%s accepts connections but did not respond within %v", c.Endpoint, hubTimeout),
			"Check the network, and that Event Hubs listens there. --log-level debug logs what the SDK tries.")
	}

	var do string
	if hubclient.IsPassing(err) {
		do = "Event Hubs may be busy, or moving a partition. Try again."
	}

	return hubError(fmt.Sprintf("event hub %q in %s cannot be used", hub, namespace), do)
}

// ErrLinkOwned means that Event Hubs refused a link because another reader holds the partition with an owner level.
var ErrLinkOwned = errors.New("another program reads it exclusively (with an owner level)")

// inUse returns a [problem.Error] that matches [ErrLinkOwned].
func (c *Client) inUse(partition string, do advice.Advice) error {
	return &problem.Error{
		Kind: problem.EventHubs, Err: ErrLinkOwned, Do: do,
		What: fmt.Sprintf("Event Hubs refuses a link to partition %s in consumer group %s", partition,
			c.Group().Name),
	}
}

// explainExit converts a known error from Consume to a [problem.Error]. Other errors and nil pass through.
func explainExit(err error) error {
	_, isKnown := errors.AsType[*problem.Error](err)
	_, isHub := errors.AsType[*azeventhubs.Error](err)
	switch {
	case err == nil, isKnown:
	case errors.Is(err, eventhubs.ErrNoConsumerGroup):
		return &problem.Error{Kind: problem.EventHubs, What: "there is no such consumer group", Err: err,
			Do: advice.Text("Check the name of the group, or create it.")}
	case isHub, hubclient.StatusOf(err) != 0, hubclient.IsMissing(err), hubclient.IsNetworkError(err):
		return &problem.Error{Kind: problem.EventHubs, What: "Event Hubs can no longer be consumed", Err: err,
			Do: advice.Text("Other consumers take over the partitions. Restart this one when the service is reachable.")}
	}

	return err
}
