package serve

import (
	"bytes"
	"encoding/xml"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
)

// blob is an ownership or a checkpoint as a client sees it.
type blob struct {
	partitionID string
	revision    int64
	modified    time.Time
	metadata    blobMetadata
}

// blobMetadata holds the fields that a blob has.
type blobMetadata struct {
	OwnerID        *string `xml:"ownerid"`
	SequenceNumber *int64  `xml:"sequencenumber"`
	Offset         *string `xml:"offset"`
}

// emptyBlob returns a blob without metadata.
func emptyBlob(modified time.Time) blob { return blob{modified: modified} }

// ownershipBlob returns the blob of an ownership. Its etag is the record's ModRevision, or 0 if there is no record.
func ownershipBlob(o tenure.Ownership, modified time.Time) blob {
	revision, _ := record.ParseETag(o.ETag)

	return blob{
		partitionID: o.PartitionID,
		revision:    revision,
		modified:    modified,
		metadata:    blobMetadata{OwnerID: &o.OwnerID},
	}
}

// checkpointBlob returns the blob of a checkpoint. A missing sequence number becomes -1, because it would fail the
// whole listing in most SDKs. No SDK uses the etag.
func checkpointBlob(c tenure.Checkpoint) blob {
	return blob{
		partitionID: c.PartitionID,
		modified:    c.LastModifiedTime,
		metadata:    blobMetadata{SequenceNumber: new(c.Position.SequenceNumber()), Offset: record.NullableOffset(c)},
	}
}

func (b blob) etag() string { return fmt.Sprintf("0x%X", b.revision) }

func (b blob) lastModified() string { return b.modified.UTC().Format(http.TimeFormat) }

// respond writes the response to a successful request other than a listing.
func (q *blobRequest) respond(w http.ResponseWriter, b blob) {
	header := w.Header()
	header.Set("ETag", `"`+b.etag()+`"`)
	header.Set("Last-Modified", b.lastModified())
	header.Set("Content-Length", "0")

	if q.Operation == opReadCheckpoint {
		header.Set("X-Ms-Blob-Type", "BlockBlob")

		// Clients take the case of metadata names from the headers, so these must not be canonicalized.
		set := func(name, value string) { header["x-ms-meta-"+name] = []string{value} }
		set("sequencenumber", strconv.FormatInt(*b.metadata.SequenceNumber, 10))
		if b.metadata.Offset != nil {
			set("offset", *b.metadata.Offset)
		}
	}

	w.WriteHeader(q.status)
}

type (
	listingBody struct {
		XMLName    xml.Name `xml:"EnumerationResults"`
		Endpoint   string   `xml:"ServiceEndpoint,attr"`
		Container  string   `xml:"ContainerName,attr"`
		Prefix     string   `xml:"Prefix"`
		Blobs      blobList `xml:"Blobs"`
		NextMarker string   `xml:"NextMarker"`
	}
	blobList struct {
		All []listedBlob `xml:"Blob"`
	}
	listedBlob struct {
		Name         string       `xml:"Name"`
		LastModified string       `xml:"Properties>Last-Modified"`
		ETag         string       `xml:"Properties>Etag"`
		Length       int          `xml:"Properties>Content-Length"`
		Type         string       `xml:"Properties>BlobType"`
		Metadata     blobMetadata `xml:"Metadata"`
	}
	errorBody struct {
		XMLName xml.Name `xml:"Error"`
		Code    string   `xml:"Code"`
		Message string   `xml:"Message"`
	}
)

// respondList writes a listing as a single page. Names start with the prefix as the client spelled it, because the Java
// SDK compares them with its own.
func (q *blobRequest) respondList(w http.ResponseWriter, blobs []blob) {
	page := listingBody{Container: q.Container, Prefix: q.prefix}
	folder := strings.TrimSuffix(strings.TrimSuffix(q.prefix, q.PartitionID), "/") + "/"

	for _, b := range blobs {
		if strings.HasPrefix(b.partitionID, q.PartitionID) {
			page.Blobs.All = append(page.Blobs.All, listedBlob{
				Name:         folder + b.partitionID,
				LastModified: b.lastModified(),
				ETag:         b.etag(),
				Type:         "BlockBlob",
				Metadata:     b.metadata,
			})
		}
	}

	writeXML(w, q.status, page)
}

// respond writes the error.
func (e *blobError) respond(w http.ResponseWriter) {
	w.Header().Set("X-Ms-Error-Code", e.Code)
	writeXML(w, e.Status, errorBody{Code: e.Code, Message: e.Message})
}

// response returns what [blobError.respond] writes, for a request that no [http.Server] handles.
func (e *blobError) response(method string) *http.Response {
	body := bytes.NewBufferString(xml.Header)

	// Strings can always be encoded.
	_ = xml.NewEncoder(body).Encode(errorBody{Code: e.Code, Message: e.Message})

	return &http.Response{
		StatusCode:    e.Status,
		Header:        http.Header{"Content-Type": {"application/xml"}, "X-Ms-Error-Code": {e.Code}},
		ContentLength: int64(body.Len()),
		Body:          io.NopCloser(body),
		Request:       &http.Request{Method: method}, // The response to HEAD omits the body.
	}
}

func writeXML(w http.ResponseWriter, status int, body any) {
	w.Header().Set("Content-Type", "application/xml")
	w.WriteHeader(status)

	// A write fails only if the client is gone.
	_, _ = io.WriteString(w, xml.Header)
	_ = xml.NewEncoder(w).Encode(body)
}
