package serve

import (
	"encoding/xml"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
)

// dotNet replays the requests of a .NET processor. They were captured from Azure.Messaging.EventHubs 5.11.5 and 5.12.2,
// with Azure.Storage.Blobs 12.21.1 and 12.24.0. No .NET code runs here: the Go SDK signs the requests, and the
// responses are checked for what those clients are known to depend on.
type dotNet struct {
	gateway *program
	etags   map[string]string // by partition ID, from the latest listing or claim
}

const (
	dotNetContainer = "/tenure/checkpoints"
	dotNetGroup     = dotNetContainer + "/example/orders/%24default/"
	dotNetRound     = 30 * time.Second
)

// startDotNet makes the requests of StartProcessingAsync.
func startDotNet(gateway *program) *dotNet {
	gateway.Helper()
	d := &dotNet{gateway: gateway, etags: make(map[string]string)}

	// It checks that it can read checkpoints, with a partition that does not exist.
	require.Equal(gateway, atDefault, d.open("-1", asOf511))

	// It checks that it can write.
	const probe = "EventProcessorPermissionCheck/0123456789abcdef0123456789abcdef"
	d.require(http.StatusCreated, "PUT "+dotNetContainer+"/"+probe, "x-ms-blob-type: BlockBlob", "x-ms-meta-name: "+probe)
	d.require(http.StatusAccepted, "DELETE "+dotNetContainer+"/"+probe)

	return d
}

func (d *dotNet) send(request string, headers ...string) result {
	d.gateway.Helper()

	got := d.gateway.send(request, append(headers,
		"Accept: application/xml",
		"x-ms-version: 2024-08-04",
		"x-ms-client-request-id: 01234567-89ab-cdef-0123-456789abcdef",
		"x-ms-return-client-request-id: true")...)

	// .NET parses any response that claims to be XML, even if it cannot have a body.
	if strings.Contains(got.header.Get("Content-Type"), "xml") {
		require.NoError(d.gateway, xml.Unmarshal([]byte(got.body), new(struct{})), "%s: Root element is missing", request)
	}

	return got
}

func (d *dotNet) require(status int, request string, headers ...string) result {
	d.gateway.Helper()

	got := d.send(request, headers...)
	require.Equal(d.gateway, status, got.status, "%s: %s", request, got.body)

	return got
}

// list returns the owner of each listed partition.
func (d *dotNet) list() map[string]string {
	d.gateway.Helper()

	got := d.require(http.StatusOK, "GET "+dotNetContainer+
		"?restype=container&comp=list&prefix=example%2Forders%2F%24default%2Fownership%2F&include=Metadata")

	var page struct {
		Blobs []struct {
			Name  string `xml:"Name"`
			ETag  string `xml:"Properties>Etag"`
			Owner string `xml:"Metadata>ownerid"`
		} `xml:"Blobs>Blob"`
	}
	require.NoError(d.gateway, xml.Unmarshal([]byte(got.body), &page))

	clear(d.etags)
	owners := make(map[string]string)
	for _, b := range page.Blobs {
		id := strings.TrimPrefix(b.Name, "example/orders/$default/ownership/")
		d.etags[id] = b.ETag
		owners[id] = b.Owner
	}

	return owners
}

// claim claims, renews or steals a partition, and returns the status.
func (d *dotNet) claim(id string) int { return d.setOwner(id, d.gateway.owner) }

// release does what StopProcessingAsync does for each partition, and returns the status.
func (d *dotNet) release(id string) int { return d.setOwner(id, "") }

func (d *dotNet) setOwner(id, owner string) int {
	d.gateway.Helper()

	request := "PUT " + dotNetGroup + "ownership/" + id
	headers := []string{"If-None-Match: *", "x-ms-blob-type: BlockBlob", "Content-Type: application/octet-stream"}
	if d.etags[id] != "" {
		request += "?comp=metadata"
		headers = []string{"If-Match: " + d.etags[id]}
	}

	got := d.send(request, append(headers, "x-ms-meta-ownerid: "+owner)...)
	if etag := got.header.Get("ETag"); etag != "" {
		d.etags[id] = strings.Trim(etag, `"`)

		// .NET schedules its next renewal by this time.
		modified, err := http.ParseTime(got.header.Get("Last-Modified"))
		require.NoError(d.gateway, err)
		require.WithinDuration(d.gateway, time.Now(), modified, dotNetRound)
	}

	return got.status
}

// dotNetCheckpoint holds the metadata of a checkpoint. .NET sends all three fields, even if they are empty.
type dotNetCheckpoint struct{ offset, number, client string }

// checkpoint writes a checkpoint, and returns the status.
func (d *dotNet) checkpoint(id string, c dotNetCheckpoint) int {
	d.gateway.Helper()

	return d.send("PUT "+dotNetGroup+"checkpoint/"+id+"?comp=metadata",
		"x-ms-meta-offset: "+c.offset, "x-ms-meta-sequencenumber: "+c.number, "x-ms-meta-clientidentifier: "+c.client).status
}

// handled writes the checkpoint of 5.11's usual UpdateCheckpointAsync, and returns the status.
func (d *dotNet) handled(id string, n int) int {
	return d.checkpoint(id, dotNetCheckpoint{"no offset", strconv.Itoa(n), d.gateway.owner})
}

// startRule returns where a reader starts, given a checkpoint.
type startRule func(dotNetCheckpoint) string

// A reader that finds no checkpoint starts at the program's default position. After an error, it does not start.
const (
	atDefault  = "at the default position"
	notStarted = "not started"
)

// asOf511 prefers the sequence number.
func asOf511(c dotNetCheckpoint) string {
	if c.number != "" {
		return "after event " + c.number
	}

	return "after offset " + c.offset
}

// asOf512 prefers the offset.
func asOf512(c dotNetCheckpoint) string {
	if c.offset != "" {
		return "after offset " + c.offset
	}

	return "after event " + c.number
}

// open starts a partition's reader, and returns where.
func (d *dotNet) open(id string, rule startRule) string {
	d.gateway.Helper()

	got := d.send("HEAD " + dotNetGroup + "checkpoint/" + id)
	switch field := got.header.Get; {
	case got.status == http.StatusOK:
		return rule(dotNetCheckpoint{offset: field("x-ms-meta-offset"), number: field("x-ms-meta-sequencenumber")})
	case field("x-ms-error-code") == "BlobNotFound":
		return atDefault
	default:
		return notStarted
	}
}
