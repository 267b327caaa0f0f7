package serve

import (
	"cmp"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
)

// BlobAccount is the name of the only storage account.
const BlobAccount = "tenure"

// maxSkew is how far the date of a request may be from the server's clock. Blob storage has the same limit. Clients are
// on the same machine, so both times come from one clock.
const maxSkew = 15 * time.Minute

// BlobConnectionString returns the storage connection string for a server at address, which is HOST:PORT.
func BlobConnectionString(address string, key []byte) string {
	return fmt.Sprintf("DefaultEndpointsProtocol=http;AccountName=%s;AccountKey=%s;BlobEndpoint=http://%s/%[1]s",
		BlobAccount, base64.StdEncoding.EncodeToString(key), address)
}

// checkSignature returns an [*blobError] unless the request has a valid Shared Key signature for key.
func checkSignature(r *http.Request, key []byte) error {
	signature, found := strings.CutPrefix(r.Header.Get("Authorization"), "SharedKey "+BlobAccount+":")
	if !found {
		return blobUnauthenticated("want a Shared Key signature for the account %q; "+
			"SAS tokens and Azure identities are not supported", BlobAccount)
	}

	query, err := parseQuery(r)
	if err != nil {
		return err
	}

	mac := hmac.New(sha256.New, key)
	mac.Write([]byte(stringToSign(r, query)))
	if !hmac.Equal([]byte(signature), base64.StdEncoding.AppendEncode(nil, mac.Sum(nil))) {
		return blobUnauthenticated("the signature does not match; check AccountKey in the connection string")
	}

	return nil
}

// checkDate returns an [*blobError] unless the request was signed recently. This limits how long it can be replayed.
func checkDate(r *http.Request, now time.Time) error {
	if date, err := http.ParseTime(dateOf(r)); err != nil || now.Sub(date).Abs() > maxSkew {
		return blobUnauthenticated("x-ms-date is %.40q, want a time within %v of %s",
			dateOf(r), maxSkew, now.UTC().Format(http.TimeFormat))
	}

	return nil
}

// checkSignedSince returns an [*blobError] if the request is dated before start, which is a whole second. Such a
// request may have been recorded by a process that had the port before the server. The SDKs retry it with a new date.
func checkSignedSince(r *http.Request, start, now time.Time) error {
	// If the clock has been set back to before the start, new requests look like recorded ones. Rejecting them would stop
	// the program until the clock has caught up.
	if now.Before(start) {
		return nil
	}

	// checkDate reports a malformed date.
	if date, err := http.ParseTime(dateOf(r)); err == nil && date.Before(start) {
		return blobErrorf(http.StatusServiceUnavailable, "ServerBusy",
			"x-ms-date is %.40q, want %s or later, when the gateway started; sign the request again",
			dateOf(r), start.UTC().Format(http.TimeFormat))
	}

	return nil
}

func dateOf(r *http.Request) string {
	// The Java SDK sends Date.
	return cmp.Or(r.Header.Get("X-Ms-Date"), r.Header.Get("Date"))
}

// stringToSign returns the canonical form of a request. It covers everything that [parseBlobRequest] reads. Of a
// repeated header, both use only the first value.
func stringToSign(r *http.Request, query map[string]string) string {
	header := r.Header.Get

	// The specification signs a length of zero as empty, and Date as empty if x-ms-date replaces it.
	var length, date string
	if r.ContentLength > 0 {
		length = strconv.FormatInt(r.ContentLength, 10)
	}

	if header("X-Ms-Date") == "" {
		date = header("Date")
	}

	lines := []string{ //nolint:prealloc // A literal shows the order that the specification requires.
		r.Method, header("Content-Encoding"), header("Content-Language"), length, header("Content-Md5"),
		header("Content-Type"), date, header("If-Modified-Since"), header("If-Match"), header("If-None-Match"),
		header("If-Unmodified-Since"), header("Range"),
	}

	var names []string
	for name := range r.Header {
		name = strings.ToLower(name)
		if strings.HasPrefix(name, "x-ms-") {
			names = append(names, name)
		}
	}

	slices.Sort(names)
	for _, name := range names {
		lines = append(lines, name+":"+header(name))
	}

	// Clients sign the path as they escaped it.
	path, _, _ := strings.Cut(r.RequestURI, "?")
	lines = append(lines, "/"+BlobAccount+path)

	for _, name := range slices.Sorted(maps.Keys(query)) {
		lines = append(lines, name+":"+query[name])
	}

	return strings.Join(lines, "\n")
}

// parseQuery returns the query parameters. It rejects those that could have the same canonical form as other ones.
func parseQuery(r *http.Request) (map[string]string, error) {
	all, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return nil, blobInvalid("InvalidUri", "the query is malformed: %v", err)
	}

	query := make(map[string]string, len(all))
	for name, values := range all {
		// The canonical form has a line NAME:VALUE for each parameter. If a value could contain "\nb:2", the signature of a
		// request with two parameters would also be valid for one with a single parameter.
		hasSeparator := strings.ContainsAny(name, ":\n") || strings.Contains(values[0], "\n")
		if len(values) > 1 || hasSeparator {
			return nil, blobInvalid("InvalidQueryParameterValue",
				"the query parameter %.40q is repeated or contains a separator", name)
		}

		query[name] = values[0]
	}

	return query, nil
}
