package transfer

import (
	"context"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/azcore/policy"
	"github.com/Azure/azure-sdk-for-go/sdk/azidentity"
	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2/checkpoints"
	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/bloberror"
	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/container"
	"golang.org/x/sync/errgroup"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/cmd/tenure/internal/tokenhosts"
	"github.com/tenure-go/tenure/internal/record"
)

// Container is a storage container with checkpoints.
type Container struct {
	client *container.Client
	name   string // the URL without a SAS token
}

// OpenContainer returns the container at address, without sending a request. It authenticates with the first of these
// that is available: the SAS token in the URL, the account key or SAS token in connectionString, or this machine's
// Azure identity. That fails with [tokenhosts.ErrUnlisted] unless the host is Azure's or among hosts.
func OpenContainer(address, connectionString string, hosts tokenhosts.List) (*Container, error) {
	parsed, err := url.Parse(address)
	path := ""
	if err == nil {
		path = strings.Trim(parsed.Path, "/")
	}

	isHTTP := err == nil && (parsed.Scheme == "https" || parsed.Scheme == "http")
	isContainerURL := isHTTP && parsed.Host != "" && path != ""
	if !isContainerURL {
		// The error does not quote the address, which may contain a secret.
		return nil, errors.New("want the URL of a container, such as https://ACCOUNT.blob.core.windows.net/CONTAINER")
	}

	c := &Container{name: parsed.Scheme + "://" + parsed.Host + "/" + path}
	options := &container.ClientOptions{PerCallPolicies: []policy.Policy{pinAPIVersion{}}}
	switch {
	case parsed.Query().Get("sig") != "":
		c.client, err = container.NewClientWithNoCredential(address, options)
	case connectionString != "":
		containerName := path[strings.LastIndex(path, "/")+1:]
		c.client, err = container.NewClientFromConnectionString(connectionString, containerName, options)
		if err == nil {
			// The connection string selects the account, which may not be the one in address. The query is cut off
			// because it may hold a SAS token.
			actual, _, _ := strings.Cut(c.client.URL(), "?")
			if strings.TrimSuffix(actual, "/") != c.name {
				return nil, fmt.Errorf("AZURE_STORAGE_CONNECTION_STRING is for %s, not for %s", actual, c.name)
			}
		}
	case !hosts.AllowsStorage(parsed.Hostname()):
		return nil, fmt.Errorf("%s: %w", parsed.Hostname(), tokenhosts.ErrUnlisted)
	default:
		var identity *azidentity.DefaultAzureCredential
		identity, err = azidentity.NewDefaultAzureCredential(nil)
		if err == nil {
			c.client, err = container.NewClient(c.name, identity, options)
		}
	}

	if err != nil {
		return nil, fmt.Errorf("create a client for %s: %w", c.name, err)
	}

	return c, nil
}

// apiVersion is the version of Blob storage's API that requests ask for. A server rejects a version that it does not
// know, and the SDK's default can be ahead of the latest Azurite: azblob 1.8.4 sends 2026-12-06, and Azurite 3.38 knows
// 2026-10-06.
const apiVersion = "2026-06-06"

// pinAPIVersion is a policy that sets [apiVersion]. The SDK's option APIVersion does not work with azblob.
type pinAPIVersion struct{}

func (pinAPIVersion) Do(request *policy.Request) (*http.Response, error) {
	// The SDK sets the header in lower case, so Header.Set would add a second one.
	request.Raw().Header["x-ms-version"] = []string{apiVersion}
	return request.Next() //nolint:wrapcheck // The error is the SDK's own, on its way back to the SDK.
}

// explain returns a [problem.Error] for a failed request.
func (c *Container) explain(ctx context.Context, err error) error {
	if urlErr, ok := errors.AsType[*url.Error](err); ok {
		// The text of a url.Error contains the SAS token.
		err = urlErr.Err
	}

	switch {
	case err == nil, ctx.Err() != nil:
		return err
	case bloberror.HasCode(err, bloberror.ContainerNotFound):
		return problem.Misuse("there is no container "+c.name, "")
	case bloberror.HasCode(err, bloberror.AuthenticationFailed, bloberror.AuthorizationFailure,
		bloberror.AuthorizationPermissionMismatch, bloberror.InsufficientAccountPermissions,
		bloberror.NoAuthenticationInformation):
		return &problem.Error{
			Kind: problem.Usage,
			What: "access to " + c.name + " is denied",
			Err:  err,
			Do: advice.Text("Set AZURE_STORAGE_CONNECTION_STRING, with the account's key or a SAS token that may list, " +
				"read and write, or give this machine's identity the role Storage Blob Data Contributor."),
		}
	}

	return &problem.Error{What: c.name + " cannot be used", Err: err}
}

// parallelWrites is how many blobs Write writes at a time.
const parallelWrites = 16

// CheckForContainer returns an error that lists all checkpoints without a sequence number. It also returns the
// partitions whose blobs would have no offset, which only the clients for Java and .NET can read.
func CheckForContainer(all []tenure.Checkpoint) (withoutOffset []string, err error) {
	var problems []error
	for _, c := range all {
		switch {
		case !c.Position.HasSequenceNumber():
			problems = append(problems, fmt.Errorf("the checkpoint of partition %q has no sequence number", c.PartitionID))
		case offsetOf(c.Position) == nil:
			withoutOffset = append(withoutOffset, c.PartitionID)
		}
	}

	return withoutOffset, errors.Join(problems...)
}

// offsetOf returns the offset for a blob's metadata, or nil to omit it, as Java does. A placeholder would be worse,
// because the other clients would take it for a position.
func offsetOf(at tenure.Position) *string {
	switch {
	case at.Offset() != "":
		return new(at.Offset())
	case at.WithGeneration("") == tenure.Earliest():
		return new(record.BeforeFirst().Offset())
	}

	return nil
}

// ReadForExport returns what [Container.Write] would replace, including invalid blobs. It returns an error if the
// container has blobs of the group whose names are spelled differently.
//
// If the fleet reads those, it would miss an export under this spelling. If it does not, they would remain as a stale
// copy that contradicts the fleet's checkpoints at the next import. Writing both spellings leaves such a copy too.
func (c *Container) ReadForExport(ctx context.Context, spelling tenure.Group) (*Contents, error) {
	found, err := c.list(ctx, spelling)
	if err != nil {
		return nil, err
	}

	delete(found.spellings, spelling.String())
	if len(found.spellings) == 0 {
		return found, nil
	}

	others := strings.Join(inspect.Sorted(found.spellings), " and ")
	return nil, problem.Misuse(
		fmt.Sprintf("the export is for %v, but the container has blobs under %s", spelling, others),
		"If the fleet's client wrote those, select their spelling with --names and GROUP. "+
			"Otherwise delete them, including the ownerships, or use another container.")
}

// Write writes checkpoints in the format of the Event Hubs clients, under exactly the given spelling of the group. If
// it fails, some checkpoints may have been written.
func (c *Container) Write(ctx context.Context, spelling tenure.Group, all []tenure.Checkpoint) error {
	if err := checkBlobNames(spelling, all); err != nil {
		return err
	}

	store, err := checkpoints.NewBlobStore(c.client, nil)
	if err != nil {
		return fmt.Errorf("create the blob store: %w", err)
	}

	writing, ctx := errgroup.WithContext(ctx)
	writing.SetLimit(parallelWrites)

	for _, checkpoint := range all {
		writing.Go(func() error {
			err := store.SetCheckpoint(ctx, azeventhubs.Checkpoint{
				FullyQualifiedNamespace: spelling.Namespace,
				EventHubName:            spelling.Stream,
				ConsumerGroup:           spelling.Name,
				PartitionID:             checkpoint.PartitionID,
				SequenceNumber:          record.NullableNumber(checkpoint.Position),
				Offset:                  offsetOf(checkpoint.Position),
			}, nil)
			if err != nil {
				return fmt.Errorf("partition %s: %w", checkpoint.PartitionID, c.explain(ctx, err))
			}

			return nil
		})
	}

	return writing.Wait() //nolint:wrapcheck // The error names the partition.
}

// checkBlobNames returns an error unless each name is one segment of a blob's path. The names come from etcd, and could
// otherwise make an export overwrite the blobs of another group.
func checkBlobNames(group tenure.Group, all []tenure.Checkpoint) error {
	names := make([]string, 0, 3+len(all))
	names = append(names, group.Namespace, group.Stream, group.Name)

	for _, checkpoint := range all {
		names = append(names, checkpoint.PartitionID)
	}

	for _, name := range names {
		if strings.ContainsAny(name, `/\`) || strings.Trim(name, ".") == "" {
			return &problem.Error{
				What: fmt.Sprintf("%.100q cannot be part of a blob's name, and no Event Hubs client would read it", name),
				Do:   advice.Text("Export to a file instead, or delete that checkpoint."),
			}
		}
	}

	return nil
}

// Contents are a group's records in a container.
type Contents struct {
	// Checkpoints are the checkpoints by partition.
	Checkpoints map[string]tenure.Checkpoint

	// Invalid holds the metadata of the checkpoints that cannot be decoded, as JSON, by partition.
	Invalid map[string][]byte

	// Owners are the IDs of all owners. A processor that stopped normally has relinquished its partitions, and is not
	// among them.
	Owners map[string]bool

	// LatestClaim is when an owner last claimed or renewed a partition, by the service's clock.
	LatestClaim time.Time

	// Legacy lists the partitions that have a blob only in the legacy layout, which is not read.
	Legacy []string

	// Others are other groups with checkpoints in the container.
	Others map[string]bool

	group     tenure.Group
	spellings map[string]bool   // of the group's names, which can differ in case
	names     map[string]string // names of the checkpoints' blobs, by partition
	problems  []error           // one for each invalid blob
}

// Read reads a group's records. If blobs are invalid, it returns an error that names them all.
func (c *Container) Read(ctx context.Context, group tenure.Group) (*Contents, error) {
	found, err := c.list(ctx, group)
	if err != nil {
		return nil, err
	}

	if len(found.problems) > 0 {
		return nil, errors.Join(found.problems...)
	}

	found.Legacy = slices.DeleteFunc(found.Legacy, func(partition string) bool {
		_, updated := found.Checkpoints[partition]
		return updated
	})

	slices.SortFunc(found.Legacy, inspect.Natural)
	return found, nil
}

// list lists all blobs of the container.
func (c *Container) list(ctx context.Context, group tenure.Group) (*Contents, error) {
	found := &Contents{
		Checkpoints: make(map[string]tenure.Checkpoint),
		Invalid:     make(map[string][]byte),
		Owners:      make(map[string]bool),
		Others:      make(map[string]bool),
		group:       group,
		spellings:   make(map[string]bool),
		names:       make(map[string]string),
	}

	// A prefix would miss names in another case. Such containers rarely contain other blobs.
	pages := c.client.NewListBlobsFlatPager(&container.ListBlobsFlatOptions{
		Include: container.ListBlobsInclude{Metadata: true},
	})

	for pages.More() {
		page, err := pages.NextPage(ctx)
		if err != nil {
			return nil, c.explain(ctx, err)
		}

		for _, item := range page.Segment.BlobItems {
			// The service always sends these.
			found.addBlob(*item.Name, item.Metadata, *item.Properties.LastModified)
		}
	}

	return found, nil
}

// addBlob adds the record of a blob.
func (l *Contents) addBlob(name string, metadata map[string]*string, modified time.Time) {
	// An account with a hierarchical namespace also lists its directories. The group's "checkpoint" and "ownership" would
	// look like partitions in the legacy layout.
	if mark := valueOf(metadata, "hdi_isfolder"); mark != nil && strings.EqualFold(*mark, "true") {
		return
	}

	if partition, ok := l.legacyPartition(name); ok {
		l.Legacy = append(l.Legacy, partition)
		return
	}

	parts := strings.Split(name, "/")
	const fields = 5 // namespace, event hub, consumer group, kind, partition
	if len(parts) != fields || parts[4] == "" {
		// Another program wrote the blob.
		return
	}

	kind := strings.ToLower(parts[3])
	partition := parts[4]
	spelling := tenure.Group{Namespace: parts[0], Stream: parts[1], Name: parts[2]}

	if record.FoldGroup(spelling) != record.FoldGroup(l.group) {
		if kind == "checkpoint" {
			l.Others[record.FoldGroup(spelling).String()] = true
		}

		return
	}

	switch kind {
	case "ownership":
		l.spellings[spelling.String()] = true

		// The blob of a relinquished partition has no owner.
		if owner := valueOf(metadata, "ownerid"); owner != nil {
			l.Owners[*owner] = true
			if modified.After(l.LatestClaim) {
				l.LatestClaim = modified
			}
		}
	case "checkpoint":
		l.spellings[spelling.String()] = true
		if err := l.addCheckpoint(name, partition, metadata); err != nil {
			l.problems = append(l.problems, fmt.Errorf("blob %q: %w", name, err))

			//nolint:errchkjson // With this option, a map of strings cannot fail.
			l.Invalid[partition], _ = json.Marshal(metadata, jsontext.AllowInvalidUTF8(true))
		}
	}
}

// addCheckpoint adds a checkpoint. It fails if the partition already has one with a different position, which happens
// when two clients spell the group's name differently.
func (l *Contents) addCheckpoint(name, partition string, metadata map[string]*string) error {
	c, err := parseMetadata(metadata)
	if err != nil {
		return err
	}

	if other, found := l.Checkpoints[partition]; found && !inspect.SamePosition(other, c) {
		return fmt.Errorf("blob %q has a different position for the same partition: delete the older of the two blobs",
			l.names[partition])
	}

	c.Group = l.group
	c.PartitionID = partition
	l.Checkpoints[partition] = c
	l.names[partition] = name

	return nil
}

// parseMetadata returns the checkpoint in a blob's metadata.
func parseMetadata(metadata map[string]*string) (tenure.Checkpoint, error) {
	var c tenure.Checkpoint
	if text := valueOf(metadata, "sequencenumber"); text != nil {
		number, err := strconv.ParseInt(*text, 10, 64)
		if err != nil {
			return c, fmt.Errorf("its sequencenumber is %q, not a decimal number", *text)
		}

		c.Position = tenure.At(number)
	}

	if offset := valueOf(metadata, "offset"); offset != nil {
		c.Position = c.Position.WithOffset(*offset)
	}

	c = record.CleanCheckpoint(c)
	if c.Position.IsZero() {
		return c, errors.New("its metadata have neither sequencenumber nor offset")
	}

	return c, nil
}

// valueOf returns a metadata value, or nil if there is none. The Python client writes None for a missing value.
func valueOf(metadata map[string]*string, key string) *string {
	for name, value := range metadata {
		isPresent := value != nil && *value != "" && *value != "None"
		if strings.EqualFold(name, key) && isPresent {
			return value
		}
	}

	return nil
}

// legacyPartition returns the partition of a blob in the legacy layout, given its name. ok is false for other blobs.
// Azure Functions includes the namespace, hub and group in the name. EventProcessorHost includes only the group,
// because it uses one container per hub.
func (l *Contents) legacyPartition(name string) (partition string, ok bool) {
	dir, partition := path.Split(name)

	hostDir := l.group.Name + "/"
	functionsDir := l.group.Namespace + "/" + l.group.Stream + "/" + hostDir
	isLegacy := strings.EqualFold(dir, functionsDir) || strings.EqualFold(dir, hostDir)

	return partition, isLegacy && partition != ""
}
