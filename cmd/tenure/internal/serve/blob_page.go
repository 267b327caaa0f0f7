package serve

import (
	"encoding/xml"
	"slices"
	"strconv"
	"strings"
)

// defaultPageSize is what Blob storage reports if a listing has no maxresults.
const defaultPageSize = 5000

// pageQuery holds the parameters of a listing, which its response repeats.
type pageQuery struct {
	prefix       string // as the client spelled it
	delimiter    string
	maxResults   int // not enforced: a listing is steered as a whole, and so is always a single page
	withMetadata bool
}

func parsePageQuery(query map[string]string) (pageQuery, error) {
	page := pageQuery{
		prefix:       query["prefix"],
		delimiter:    query["delimiter"],
		maxResults:   defaultPageSize,
		withMetadata: slices.Contains(strings.Split(strings.ToLower(query["include"]), ","), "metadata"),
	}

	if n, err := strconv.Atoi(query["maxresults"]); err == nil {
		page.maxResults = n
	}

	return page, checkText("InvalidQueryParameterValue", "prefix", page.prefix)
}

type (
	containerPage struct {
		XMLName    xml.Name `xml:"EnumerationResults"`
		Endpoint   string   `xml:"ServiceEndpoint,attr"`
		Prefix     string   `xml:"Prefix"`
		MaxResults int      `xml:"MaxResults"`
		Containers struct{} `xml:"Containers"`
		NextMarker string   `xml:"NextMarker"`
	}
	blobPage struct {
		XMLName    xml.Name `xml:"EnumerationResults"`
		Endpoint   string   `xml:"ServiceEndpoint,attr"`
		Container  string   `xml:"ContainerName,attr"`
		Prefix     string   `xml:"Prefix"`
		Marker     string   `xml:"Marker"`
		MaxResults int      `xml:"MaxResults"`
		Delimiter  string   `xml:"Delimiter,omitempty"`
		Blobs      blobList `xml:"Blobs"`
		NextMarker string   `xml:"NextMarker"`
	}
	blobList struct {
		All []listedBlob `xml:"Blob"`
	}
	listedBlob struct {
		Name       string           `xml:"Name"`
		Properties listedProperties `xml:"Properties"`
		Metadata   *blobMetadata    `xml:"Metadata"`
	}
	listedProperties struct {
		CreationTime         string `xml:"Creation-Time"`
		LastModified         string `xml:"Last-Modified"`
		ETag                 string `xml:"Etag"`
		ContentLength        int    `xml:"Content-Length"`
		ContentType          string `xml:"Content-Type"`
		ContentMD5           string `xml:"Content-MD5"`
		BlobType             string `xml:"BlobType"`
		LeaseStatus          string `xml:"LeaseStatus"`
		LeaseState           string `xml:"LeaseState"`
		ServerEncrypted      bool   `xml:"ServerEncrypted"`
		AccessTier           string `xml:"AccessTier"`
		AccessTierInferred   bool   `xml:"AccessTierInferred"`
		AccessTierChangeTime string `xml:"AccessTierChangeTime"`
	}
)

func endpointAt(host string) string { return "http://" + host + "/" + BlobAccount }

// pageOfContainers returns the listing of the account. It is empty, because containers are not stored.
func (q *blobRequest) pageOfContainers(host string) containerPage {
	return containerPage{Endpoint: endpointAt(host), Prefix: q.page.prefix, MaxResults: q.page.maxResults}
}

// pageOfBlobs returns the listing of a container. Names start with the prefix as the client spelled it, because the
// Java SDK compares them with its own.
func (q *blobRequest) pageOfBlobs(host string, blobs []blob) blobPage {
	page := blobPage{
		Endpoint:   endpointAt(host),
		Container:  q.Container,
		Prefix:     q.page.prefix,
		MaxResults: q.page.maxResults,
		Delimiter:  q.page.delimiter,
	}

	folder := strings.TrimSuffix(strings.TrimSuffix(q.page.prefix, q.PartitionID), "/") + "/"
	for _, b := range blobs {
		if !strings.HasPrefix(b.partitionID, q.PartitionID) {
			continue
		}

		listed := listedBlob{Name: folder + b.partitionID, Properties: b.listedProperties()}
		if q.page.withMetadata {
			listed.Metadata = &b.metadata
		}

		page.Blobs.All = append(page.Blobs.All, listed)
	}

	return page
}

func (b blob) listedProperties() listedProperties {
	modified := b.lastModified()

	return listedProperties{
		CreationTime:         modified,
		LastModified:         modified,
		ETag:                 b.etag(),
		ContentType:          contentType,
		ContentMD5:           contentMD5,
		BlobType:             blockBlob,
		LeaseStatus:          leaseStatus,
		LeaseState:           leaseState,
		AccessTier:           accessTier,
		AccessTierInferred:   true,
		AccessTierChangeTime: modified,
	}
}
