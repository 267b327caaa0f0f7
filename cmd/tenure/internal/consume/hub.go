package consume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/azidentity"
	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/spf13/pflag"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer/eventhubs"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/internal/hubclient"
	"github.com/tenure-go/tenure/internal/hubrules"
	"github.com/tenure-go/tenure/internal/trim"
)

// hubTimeout bounds a request to Event Hubs, including its retries. By default the SDK retries for minutes.
const hubTimeout = 30 * time.Second

// HubHelp describes --source eventhubs.
const HubHelp = `Event Hubs: --group names the event hub and its consumer group, such as
'orders/$Default'. Set EVENTHUB_CONNECTION_STRING, or put the connection string into a file that
--connection-string-file or EVENTHUB_CONNECTION_STRING_FILE names. To use this machine's Azure
identity instead (environment, workload identity, managed identity, az login), give --group as
NAMESPACE/HUB/GROUP. If only port 443 is open, add TransportType=AmqpWebSockets to the connection
string. The command then also uses HTTPS_PROXY.`

// DefineConnectionString defines --connection-string-file.
func DefineConnectionString(flags *pflag.FlagSet, file *string) {
	flags.StringVar(file, "connection-string-file", "", "`file` containing the Event Hubs connection string "+
		"(default: $EVENTHUB_CONNECTION_STRING or, if that is not set, this machine's Azure identity)")
}

// OpenHub opens a group's event hub. file is the path of the connection string, and may be empty.
func OpenHub(file string, r Request) (*Client, error) {
	hub, err := FindConnectionString(file, r.Lookup, r.Log)
	if err != nil {
		return nil, err
	}
	if r.Group.Namespace == tenure.NewGroup("", "").Namespace {
		r.Group.Namespace = "" // GROUP was given without a namespace.
	}
	if r.Group.Stream == "" {
		parsed, _ := azeventhubs.ParseConnectionString(hub.ConnectionString)
		if parsed.EntityPath == nil {
			return nil, problem.Misuse("--group is missing, and no connection string names an event hub",
				"Give the event hub and a consumer group, such as --group orders/support. For files, give --source files:DIR.")
		}
		r.Group.Stream, r.Group.Name = *parsed.EntityPath, azeventhubs.DefaultConsumerGroup
	}
	if r.OwnerID == "" && r.Owners == nil {
		// Positions are the same in every consumer group, and in the group's own, only a partition's owner can read it.
		r.Group.Name = azeventhubs.DefaultConsumerGroup
	}
	client, err := hub.Client(r.Group, r.OwnerID)
	if err != nil {
		return nil, err
	}
	client.from, client.owners, client.log = r.From, r.Owners, r.Log
	return client, nil
}

// Hub holds the credentials for Event Hubs.
type Hub struct {
	// ConnectionString is a secret. If it is empty, clients use the environment's Azure identity.
	ConnectionString string

	// File is the path that the connection string was read from, or empty. Clients reload it when Event Hubs rejects the
	// connection string.
	File string
}

// FindConnectionString reads the connection string from file or, if file is empty, from the environment. A missing
// connection string is not an error.
func FindConnectionString(file string, lookup func(string) string, log *zap.Logger) (Hub, error) {
	const variable, fileVariable = "EVENTHUB_CONNECTION_STRING", "EVENTHUB_CONNECTION_STRING_FILE"
	hub, used := Hub{File: cmp.Or(file, lookup(fileVariable))}, fileVariable
	if hub.File == "" {
		hub.ConnectionString, used = lookup(variable), variable
	}
	if hub.File != "" {
		text, err := os.ReadFile(hub.File)
		if err != nil {
			return hub, &problem.Error{Kind: problem.Usage, What: "the file with the connection string cannot be read", Err: err,
				Do: "Check --connection-string-file or " + fileVariable + "."}
		}
		hub.ConnectionString = string(text)
	}
	if file == "" && hub.ConnectionString != "" {
		log.Info("environment variable used", zap.String("variable", used))
	}
	hub.ConnectionString = trim.Space(hub.ConnectionString)
	return hub, nil
}

// Client returns a client for a group's event hub, without connecting. The namespace defaults to the connection
// string's. Invalid settings are reported as a [problem.Error].
func (h Hub) Client(group tenure.Group, ownerID string) (*Client, error) {
	options := &azeventhubs.ConsumerClientOptions{ApplicationID: "tenure", InstanceID: ownerID}
	namespace := group.Namespace
	if h.ConnectionString == "" {
		switch {
		case namespace == "":
			return nil, problem.Misuse("there is no connection string for Event Hubs", "Put it into "+
				"EVENTHUB_CONNECTION_STRING or a file for --connection-string-file. To use this machine's Azure identity, "+
				"name the group as NAMESPACE/HUB/GROUP.")
		case !strings.Contains(namespace, ".") || strings.ContainsAny(namespace, "/;="):
			return nil, problem.Misuse(fmt.Sprintf("the group's namespace %q is not a host name", namespace),
				"Write it in full, such as NAME.servicebus.windows.net.")
		}
		credential, err := azidentity.NewDefaultAzureCredential(nil)
		if err != nil {
			return nil, &problem.Error{Kind: problem.EventHubs, What: "there is no Azure identity", Err: err}
		}
		client, err := hubclient.NewClient(namespace, group.Stream, group.Name, credential, options)
		if err != nil {
			return nil, err
		}
		openStream := func(o eventhubs.Options) (*eventhubs.Stream, error) {
			o.Client = *options
			return eventhubs.New(namespace, group.Stream, group.Name, credential, &o)
		}
		return &Client{Client: client, openStream: openStream, address: client.Address()}, nil
	}

	parsed, err := azeventhubs.ParseConnectionString(h.ConnectionString)
	if err != nil {
		return nil, invalidConnectionString(h.ConnectionString) // The SDK's error can quote a key if a semicolon is missing.
	}
	of := hubrules.Fold(tenure.Group{Namespace: parsed.FullyQualifiedNamespace}).Namespace
	if namespace != "" && of != hubrules.Fold(group).Namespace {
		return nil, problem.Misuse(fmt.Sprintf("the connection string is for %s, but the group belongs to %s", of, namespace),
			"Give the connection string of "+namespace+".")
	}
	name := group.Stream
	if parsed.EntityPath != nil {
		if !strings.EqualFold(name, *parsed.EntityPath) {
			return nil, problem.Misuse(
				fmt.Sprintf("the group's event hub is %q, but the connection string is for %q", name, *parsed.EntityPath),
				"Use the connection string of that event hub or of the namespace.")
		}
		name = "" // The SDK rejects a name given twice.
	}
	open, stream, from := hubclient.NewClientFromConnectionString, eventhubs.FromConnectionString, h.ConnectionString
	if h.File != "" {
		open, stream, from = hubclient.NewClientFromFile, eventhubs.FromFile, h.File
	}
	client, err := open(from, name, group.Name, options)
	if err != nil {
		return nil, invalidConnectionString(h.ConnectionString)
	}
	openStream := func(o eventhubs.Options) (*eventhubs.Stream, error) {
		o.Client = *options
		return stream(from, name, group.Name, &o)
	}
	address := cmp.Or(client.Address(), parsed.FullyQualifiedNamespace)
	return &Client{Client: client, openStream: openStream, address: address}, nil
}

// invalidConnectionString returns an error that does not quote the connection string, which is a secret.
func invalidConnectionString(text string) error {
	missing := ""
	for _, part := range []string{"Endpoint", "SharedAccessKeyName", "SharedAccessKey"} {
		if !strings.Contains(";"+strings.ToLower(text), ";"+strings.ToLower(part)+"=") {
			missing = ": it has no part " + part + "="
			break
		}
	}
	return problem.Misuse("the connection string cannot be read"+missing,
		"Copy the full connection string of the Event Hubs namespace or hub, without quotation marks: "+
			"Endpoint=sb://NAME.servicebus.windows.net/;SharedAccessKeyName=...;SharedAccessKey=... "+
			"A connection string with an AccountKey belongs to a storage account.")
}

// Client is an Event Hubs client that returns actionable errors.
type Client struct {
	*hubclient.Client

	openStream func(eventhubs.Options) (*eventhubs.Stream, error) // with the same credentials

	address string // the namespace's host and port
	from    azeventhubs.StartPosition
	owners  map[string]tenure.Ownership // by partition; this client may disconnect them for a second
	log     *zap.Logger
}

// Check requests the hub's properties. It returns problems as a [problem.Error].
func (c *Client) Check(ctx context.Context) error {
	c.log.Info("connecting to Event Hubs", zap.String("address", c.address),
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

// explain converts a service or connection error to a [problem.Error].
func (c *Client) explain(err error) error {
	hubError := func(what, do string) error {
		return &problem.Error{Kind: problem.EventHubs, What: what, Do: do, Err: err}
	}
	hub, namespace := c.Group().Stream, c.Group().Namespace
	var unknownHost *net.DNSError
	var login *azidentity.AuthenticationFailedError
	var service *azeventhubs.Error
	switch {
	case isNotFound(err):
		return hubError(fmt.Sprintf("there is no event hub %q in %s", hub, namespace),
			"Check the name of the group.")
	case errors.As(err, &login), strings.Contains(err.Error(), "DefaultAzureCredential"):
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
		return hubError("nothing listens at "+c.address,
			"Check the namespace and its port, and that the service or emulator runs.")
	case isNetworkError(err):
		return hubError(c.address+" cannot be reached", "Check the namespace, and that no firewall blocks the connection. "+
			"With TransportType=AmqpWebSockets in the connection string, only port 443 is needed, and HTTPS_PROXY is used.")
	case errors.Is(err, context.DeadlineExceeded):
		return hubError(fmt.Sprintf("%s accepts connections but did not answer within %v", c.address, hubTimeout),
			"Check the network, and that Event Hubs listens there. --log-level debug logs what the SDK tries.")
	}
	return hubError(fmt.Sprintf("event hub %q in %s cannot be used", hub, namespace), "")
}

// ErrLinkOwned means that Event Hubs refused a link because another reader holds the partition with an owner level.
var ErrLinkOwned = errors.New("another program reads it exclusively (with an owner level)")

// inUse returns a [problem.Error] that matches [ErrLinkOwned].
func (c *Client) inUse(partition, do string) error {
	return &problem.Error{
		Kind: problem.EventHubs, Err: ErrLinkOwned, Do: do,
		What: fmt.Sprintf("Event Hubs refuses a link to partition %s in consumer group %s", partition,
			c.Group().Name),
	}
}

// isLinkOwned reports whether Event Hubs has refused or closed a link because of another reader's owner level.
func isLinkOwned(err error) bool {
	service, ok := errors.AsType[*azeventhubs.Error](err)
	return ok && service.Code == azeventhubs.ErrorCodeOwnershipLost ||
		err != nil && strings.Contains(err.Error(), "amqp:link:stolen") // The SDK has no code if the attach fails.
}

// isNotFound reports whether the service has no such event hub.
func isNotFound(err error) bool {
	code, answered := statusCodeOf(err)
	return answered && code == http.StatusNotFound ||
		strings.Contains(err.Error(), "amqp:not-found") // The SDK has no code for this refusal of a link.
}

// statusCodeOf returns the status code if err is the response to a management request.
func statusCodeOf(err error) (code int, answered bool) {
	var answer interface{ RPCCode() int } // The SDK does not export its error type.
	if !errors.As(err, &answer) {
		return 0, false
	}
	return answer.RPCCode(), true
}

// isNetworkError reports whether a connection failed. It does not test for [net.Error], which system call errors and
// etcd timeouts also implement.
func isNetworkError(err error) bool {
	if _, answered := statusCodeOf(err); answered {
		return false // The SDK reports refused requests as lost connections.
	}
	var operation *net.OpError
	var unknownHost *net.DNSError
	var service *azeventhubs.Error
	return errors.As(err, &operation) || errors.As(err, &unknownHost) ||
		errors.As(err, &service) && service.Code == azeventhubs.ErrorCodeConnectionLost
}

// isUnavailable reports whether Event Hubs may respond later. An unknown host does not count, because the namespace is
// probably wrong.
func isUnavailable(err error) bool {
	_, unknownHost := errors.AsType[*net.DNSError](err)
	return err != nil && !unknownHost && (isNetworkError(err) || errors.Is(err, context.DeadlineExceeded))
}

// explainExit converts a known error from Consume to a [problem.Error]. Other errors and nil pass through.
func explainExit(err error) error {
	_, isKnown := errors.AsType[*problem.Error](err)
	_, isHub := errors.AsType[*azeventhubs.Error](err)
	switch {
	case err == nil, isKnown:
	case errors.Is(err, eventhubs.ErrNoConsumerGroup):
		return &problem.Error{Kind: problem.EventHubs, What: "there is no such consumer group", Err: err,
			Do: "Check the name of the group, or create it."}
	case isHub, isNotFound(err), isNetworkError(err):
		return &problem.Error{Kind: problem.EventHubs, What: "Event Hubs can no longer be consumed", Err: err,
			Do: "Other consumers take over the partitions. Restart this one when the service is reachable."}
	}
	return err
}
