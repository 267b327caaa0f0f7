//go:build integration

package gateway

import (
	"bytes"
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/Azure/azure-sdk-for-go/sdk/azcore/policy"
	"github.com/Azure/azure-sdk-for-go/sdk/azcore/runtime"
	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/service"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// currentETag stands for the etag with which a store has last answered a write of the request's blob.
const currentETag = "CURRENT"

// twin is a process that sends each of its requests both to Azurite and to its own gateway.
type twin struct {
	t                *testing.T
	azurite, gateway account
}

// startTwin starts a gateway. Twins with the same stores share their etags, as if they had listed them.
func startTwin(t *testing.T, azurite account, etcd *etcdtest.Cluster, etags map[string]string) twin {
	t.Helper()

	command, connection := sidecarCommand(t)
	sidecar := testkit.Command(command[0], append(command[1:],
		"--endpoints", strings.Join(etcd.Endpoints(), ","), "--ttl", "1m")...)

	var log testkit.Output
	sidecar.Stderr = &log
	require.NoError(t, sidecar.Start())
	t.Cleanup(func() {
		_ = sidecar.Process.Kill()
		_ = sidecar.Wait() // It fails because of the signal.
	})
	log.Await(t, "serving", 1, awaitTimeout)

	return twin{t: t, azurite: azurite, gateway: account{connection: connection, etags: etags}}
}

// withWrongKey returns a twin that signs its requests with another key.
func (w twin) withWrongKey() twin {
	key := regexp.MustCompile(`AccountKey=[^;]+`)
	w.azurite.connection = key.ReplaceAllString(w.azurite.connection, "AccountKey=d3Jvbmc=")
	w.gateway.connection = key.ReplaceAllString(w.gateway.connection, "AccountKey=d3Jvbmc=")

	return w
}

// same checks that both stores answer a request alike, with this status. request is "METHOD URI", relative to the
// account, and each header is "name: value".
func (w twin) same(status int, request string, headers ...string) {
	w.t.Helper()

	want := w.azurite.send(w.t, request, headers)
	require.Contains(w.t, want.outcome, strconv.Itoa(status), "Azurite's response to %s", request)
	assert.Equal(w.t, want, w.gateway.send(w.t, request, headers), request)
}

// difference is a deliberate difference between the stores. It names the outcome on each one. If those are equal, it
// names the parts of the response that only one has.
type difference struct{ azurite, gateway string }

// differs checks that the stores' responses to a request differ in exactly the given way.
func (w twin) differs(want difference, request string, headers ...string) {
	w.t.Helper()

	azurite := w.azurite.send(w.t, request, headers)
	gateway := w.gateway.send(w.t, request, headers)

	// An error has the same parts whatever its code, but a success does not.
	got := difference{azurite.outcome, gateway.outcome}
	switch {
	case azurite.outcome == gateway.outcome:
		got = difference{azurite.without(gateway), gateway.without(azurite)}
	case azurite.isError && gateway.isError:
		assert.Equal(w.t, azurite.parts, gateway.parts, request)
	}

	assert.Equal(w.t, want, got, request)
}

// shape is what we compare of a response.
type shape struct {
	outcome string // the status and the error code
	isError bool
	parts   []string // the names of the headers, the content type, and the paths of XML elements and attributes
}

// without names the parts that another shape lacks. Of a missing XML element, it omits the children.
func (s shape) without(other shape) string {
	var only []string
	for _, part := range s.parts {
		isChild := slices.ContainsFunc(only, func(parent string) bool { return strings.HasPrefix(part, parent+"/") })
		if !isChild && !slices.Contains(other.parts, part) {
			only = append(only, part)
		}
	}

	return strings.ReplaceAll(strings.Join(only, ", "), "EnumerationResults/", "")
}

// account is a storage account on one of the stores.
type account struct {
	connection string
	etags      map[string]string // by the blob's path
}

// rewrite changes a request before the SDK signs it.
type rewrite func(*http.Request)

func (change rewrite) Do(r *policy.Request) (*http.Response, error) {
	change(r.Raw())
	return r.Next()
}

// send lets the Go SDK sign and send any request.
func (a account) send(t *testing.T, request string, headers []string) shape {
	t.Helper()

	method, uri, _ := strings.Cut(request, " ")
	target, err := url.Parse(uri)
	require.NoError(t, err)

	replace := rewrite(func(r *http.Request) {
		r.Method = method
		r.URL.Path = strings.TrimSuffix(r.URL.Path, "/") + target.Path
		r.URL.RawQuery = target.RawQuery

		// The SDK looks some names up in lower case, so they must not be canonicalized.
		for _, header := range append([]string{"x-ms-client-request-id: 7", "User-Agent: azsdk-net-Storage"}, headers...) {
			name, value, _ := strings.Cut(header, ": ")
			r.Header[name] = []string{strings.Replace(value, currentETag, a.etags[target.Path], 1)}
		}
	})

	client, err := service.NewClientFromConnectionString(a.connection, &service.ClientOptions{
		PerCallPolicies: []policy.Policy{replace},
	})
	require.NoError(t, err)

	ctx, cancel := context.WithTimeout(t.Context(), awaitTimeout)
	defer cancel()

	var response *http.Response
	_, err = client.GetAccountInfo(policy.WithCaptureResponse(ctx, &response), nil)
	require.NotNil(t, response, "%s: %v", request, err)

	if etag := response.Header.Get("ETag"); etag != "" && method == http.MethodPut {
		a.etags[target.Path] = etag
	}

	return shapeOf(t, response)
}

func shapeOf(t *testing.T, response *http.Response) shape {
	t.Helper()

	body, err := runtime.Payload(response)
	require.NoError(t, err)
	parts := pathsIn(t, body)

	for name := range response.Header {
		switch name {
		case "Connection", "Keep-Alive":
			// These belong to HTTP.
		case "Content-Length":
			// So does this one, unless it is a blob's size: Azurite sends its bodies in chunks.
			if response.Header.Get("X-Ms-Blob-Type") != "" {
				parts = append(parts, name)
			}
		case "Content-Type":
			parts = append(parts, name+": "+response.Header.Get(name))
		default:
			parts = append(parts, name)
		}
	}

	slices.Sort(parts)

	return shape{
		outcome: strings.TrimSpace(fmt.Sprint(response.StatusCode, " ", response.Header.Get("X-Ms-Error-Code"))),
		isError: response.StatusCode >= http.StatusBadRequest,
		parts:   parts,
	}
}

// pathsIn returns the paths of an XML document's elements and attributes. Repeated elements are numbered.
func pathsIn(t *testing.T, document []byte) (paths []string) {
	t.Helper()

	var current string
	seen := make(map[string]int)
	for decoder := xml.NewDecoder(bytes.NewReader(document)); ; {
		token, err := decoder.Token()
		if errors.Is(err, io.EOF) {
			return paths
		}
		require.NoError(t, err, "%s", document)

		switch token := token.(type) {
		case xml.StartElement:
			current = path.Join(current, token.Name.Local)
			if seen[current]++; seen[current] > 1 {
				current += fmt.Sprintf("[%d]", seen[current])
			}

			paths = append(paths, current)
			for _, attribute := range token.Attr {
				paths = append(paths, current+"/@"+attribute.Name.Local)
			}
		case xml.EndElement:
			current = path.Dir(current)
		}
	}
}
