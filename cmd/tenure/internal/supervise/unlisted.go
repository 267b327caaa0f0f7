package supervise

import (
	"errors"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strings"
)

var errUnlisted = errors.New("the part is not in this process's --partition-ids, and does not resemble them: it is " +
	"not a number as they are, or looks like an option, a hidden file, or a path or URL outside their folders; " +
	"if it is yours, add it there and use --retry-failed")

// ownParts are the parts that the operator has given to this process. They decide which other parts a worker may get.
//
// A job runs every part of its list in etcd, because another host may have listed the same inbox a moment later. But
// any client that can write the prefix can add to that list, and most workers open their part as a file.
type ownParts struct {
	ids     map[string]bool
	folders map[string]bool // see split

	// reachOutside is set if one of them is more than a plain relative path. The worker then uses its IDs as they are,
	// instead of putting a folder before them, so even a relative path could lead anywhere.
	reachOutside bool

	// areNumbers is set if all of them are, as with --partitions. The worker may then compute with its ID.
	areNumbers bool
}

func newOwnParts(ids []string) ownParts {
	own := ownParts{ids: make(map[string]bool, len(ids)), folders: make(map[string]bool), areNumbers: len(ids) > 0}
	for _, id := range ids {
		folder, _ := split(id)
		own.ids[id] = true
		own.reachOutside = own.reachOutside || reachesOutside(id) || isURL(id)
		own.areNumbers = own.areNumbers && isNumber(id)

		// In https://example.com, what follows the last slash is a host.
		if !strings.HasSuffix(folder, "//") {
			own.folders[folder] = true
		}
	}

	return own
}

// allow reports whether a worker may get a part.
func (own ownParts) allow(id string) bool {
	if own.ids[id] {
		return true
	}

	folder, name := split(id)
	switch {
	case own.areNumbers:
		return isNumber(id)
	case own.folders[folder] && isURL(folder):
		return isPlainInURL(name)
	case own.folders[folder] && folder != "":
		return isPlain(name)
	}

	isInOwnFolder := own.folders[folder] || !own.reachOutside

	return isInOwnFolder && isPlain(id) && !isURL(id)
}

func isNumber(id string) bool { return id != "" && strings.Trim(id, "0123456789") == "" }

// isPlainInURL is isPlain for the last segment of a URL, which a server decodes.
func isPlainInURL(segment string) bool {
	name, err := url.PathUnescape(segment)
	return err == nil && isPlain(name) && !strings.ContainsAny(name, `/\`)
}

// split returns the folder of a part, which may be a folder itself, and its name within that.
func split(id string) (folder, name string) { return path.Split(strings.TrimRight(id, "/")) }

// isPlain reports whether a name is below the worker's folder, and leads to no hidden file such as .ssh/key.
// A worker may also resolve it against a URL.
func isPlain(name string) bool {
	return isPlainPath(name) && isPlainPath(asURL(name)) && !hasParent(asDecoded(asURL(name)))
}

// isPlainPath is isPlain for a worker that opens files.
func isPlainPath(name string) bool {
	isHidden := func(segment string) bool { return strings.HasPrefix(segment, ".") && segment != "." }
	isBelow := !reachesOutside(name) && path.Clean(name) != "."

	return isBelow && !slices.ContainsFunc(strings.Split(name, "/"), isHidden)
}

// reachesOutside reports whether a name looks like an absolute path, a path through a parent or an option.
func reachesOutside(name string) bool {
	return hasParent(name) || strings.HasPrefix(name, "/") || strings.HasPrefix(name, "-")
}

func hasParent(name string) bool { return slices.Contains(strings.Split(name, "/"), "..") }

// asDecoded returns a URL's path as a server sees it that also decodes slashes.
func asDecoded(name string) string {
	return strings.NewReplacer("%2f", "/", "%2F", "/", "%5c", "/", "%5C", "/").Replace(name)
}

// urlStart matches what clients take for the start of a URL. A colon alone is not enough, because "report-12:30.csv"
// and "tenant:42" are ordinary names. But for these schemes, they also accept a URL without a slash.
var urlStart = regexp.MustCompile(`(?i):/|^(file|ftps?|https?|jar|wss?):|^data:.*,`)

// isURL reports whether a worker may take a name for a URL.
func isURL(name string) bool { return urlStart.MatchString(asURL(name)) }

// asURL returns a name as a parser of URLs sees it, see https://url.spec.whatwg.org/#url-parsing.
func asURL(name string) string {
	name = strings.TrimFunc(name, func(r rune) bool { return r <= ' ' })
	name = strings.NewReplacer("\t", "", "\n", "", "\r", "").Replace(name)

	return strings.NewReplacer(`\`, "/", "%2e", ".", "%2E", ".").Replace(name)
}
