package blobapi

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

// Blob is an ownership or a checkpoint as a client sees it.
type Blob struct {
	partitionID string
	revision    int64
	modified    time.Time
	metadata    metadata
}

// metadata holds the fields that a blob has.
type metadata struct {
	OwnerID        *string `xml:"ownerid"`
	SequenceNumber *int64  `xml:"sequencenumber"`
	Offset         *string `xml:"offset"`
}

// Empty returns a blob without metadata.
func Empty(modified time.Time) Blob { return Blob{modified: modified} }

// Ownership returns the blob of an ownership. Its etag is the record's ModRevision, or 0 if there is no record.
func Ownership(o tenure.Ownership, modified time.Time) Blob {
	revision, _ := record.ParseETag(o.ETag)
	return Blob{o.PartitionID, revision, modified, metadata{OwnerID: &o.OwnerID}}
}

// Checkpoint returns the blob of a checkpoint. A missing sequence number becomes -1, because it would fail the whole
// listing in most SDKs. No SDK uses the etag.
func Checkpoint(c tenure.Checkpoint) Blob {
	return Blob{c.PartitionID, 0, c.LastModifiedTime,
		metadata{SequenceNumber: new(c.Position.SequenceNumber()), Offset: record.NullableOffset(c)}}
}

func (b Blob) etag() string { return fmt.Sprintf("0x%X", b.revision) }

func (b Blob) lastModified() string { return b.modified.UTC().Format(http.TimeFormat) }

// Respond writes the response to a successful request other than a listing.
func (q *Request) Respond(w http.ResponseWriter, b Blob) {
	header := w.Header()
	header.Set("ETag", `"`+b.etag()+`"`)
	header.Set("Last-Modified", b.lastModified())
	header.Set("Content-Length", "0")
	if q.Operation == ReadCheckpoint {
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
	listing struct {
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
		Name         string   `xml:"Name"`
		LastModified string   `xml:"Properties>Last-Modified"`
		ETag         string   `xml:"Properties>Etag"`
		Length       int      `xml:"Properties>Content-Length"`
		Type         string   `xml:"Properties>BlobType"`
		Metadata     metadata `xml:"Metadata"`
	}
	errorBody struct {
		XMLName xml.Name `xml:"Error"`
		Code    string   `xml:"Code"`
		Message string   `xml:"Message"`
	}
)

// RespondList writes a listing as a single page. Names start with the prefix as the client spelled it, because the Java
// SDK compares them with its own.
func (q *Request) RespondList(w http.ResponseWriter, blobs []Blob) {
	page := listing{Container: q.Container, Prefix: q.prefix}
	folder := strings.TrimSuffix(strings.TrimSuffix(q.prefix, q.PartitionID), "/") + "/"
	for _, b := range blobs {
		if strings.HasPrefix(b.partitionID, q.PartitionID) {
			page.Blobs.All = append(page.Blobs.All,
				listedBlob{folder + b.partitionID, b.lastModified(), b.etag(), 0, "BlockBlob", b.metadata})
		}
	}
	writeXML(w, q.status, page)
}

// Respond writes the error.
func (e *Error) Respond(w http.ResponseWriter) {
	w.Header().Set("X-Ms-Error-Code", e.Code)
	writeXML(w, e.Status, errorBody{Code: e.Code, Message: e.Message})
}

// Response returns what [Error.Respond] writes, for a request that no [http.Server] handles.
func (e *Error) Response(method string) *http.Response {
	body := bytes.NewBufferString(xml.Header)
	_ = xml.NewEncoder(body).Encode(errorBody{Code: e.Code, Message: e.Message}) // Strings can always be encoded.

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
	_, _ = io.WriteString(w, xml.Header) // A write fails only if the client is gone.
	_ = xml.NewEncoder(w).Encode(body)
}
