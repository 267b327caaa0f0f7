package validate

import (
	"net"
	"net/url"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/tenure-go/tenure/internal/trim"
)

// maxAddressLen is the maximum length of an address in bytes. Each ownership has a copy.
const maxAddressLen = 256

// Address rejects an owner's address that cannot be stored, or that is a wildcard, which every process would resolve to
// its own machine. Its format is otherwise up to the program.
func (p *Problems) Address(address string) {
	switch {
	case len(address) > maxAddressLen || !utf8.ValidString(address):
		p.Add("Address", address, "valid UTF-8 of at most 256 bytes")
	case strings.ContainsFunc(address, unicode.IsSpace) || trim.HasQuotes(address):
		p.Add("Address", address, "an address without spaces and quotation marks")
	case isWildcard(address):
		p.Add("Address", address, `a host that other processes can connect to, such as "10.0.3.7:8080"`)
	}
}

// isWildcard reports whether "host:port" or a URL names all interfaces, as a listen address may.
func isWildcard(address string) bool {
	if u, err := url.Parse(address); err == nil && u.Host != "" {
		address = u.Host
	}

	host, _, err := net.SplitHostPort(address)
	return err == nil && (host == "" || net.ParseIP(host).IsUnspecified())
}
