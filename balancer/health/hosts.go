package health

import (
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strings"
)

// checkHost rejects requests for unknown host names, to prevent DNS rebinding: another site could point its own name at
// this server, and a browser that can reach the server would then let that site's scripts read the responses. The names
// that are always allowed cannot be public. A service's short name, such as monitor.shop, can be.
func checkHost(allowed []string, next http.Handler) http.Handler {
	if own, err := os.Hostname(); err == nil {
		allowed = append(slices.Clone(allowed), own)
	}

	return http.HandlerFunc(func(response http.ResponseWriter, request *http.Request) {
		host := strings.ToLower(request.Host)
		if name, _, err := net.SplitHostPort(host); err == nil {
			host = name
		}

		// In Kubernetes, clients add a final dot to skip the DNS search path. After a single label, it would mean a public
		// top-level domain.
		if strings.Count(host, ".") > 1 {
			host = strings.TrimSuffix(host, ".")
		}

		if isAlwaysAllowed(host) || slices.ContainsFunc(allowed, func(name string) bool { return matches(host, name) }) {
			next.ServeHTTP(response, request)
			return
		}

		http.Error(response, fmt.Sprintf("the host name %.100q is not allowed: use the IP address, localhost or, in a "+
			"cluster, NAME.NAMESPACE.svc, or add the name to --allowed-hosts (in Go, ServerOptions.AllowedHosts)", host),
			http.StatusMisdirectedRequest)
	})
}

// isAlwaysAllowed reports whether a host is an IP address, or a name that cannot be registered in the public DNS.
func isAlwaysAllowed(host string) bool {
	_, err := netip.ParseAddr(strings.Trim(host, "[]"))
	isAddress := err == nil

	hasLocalSuffix := slices.ContainsFunc([]string{".localhost", ".svc", ".svc.cluster.local"}, func(local string) bool {
		return strings.HasSuffix(host, local)
	})

	return isAddress || hasLocalSuffix || !strings.Contains(host, ".")
}

// matches reports whether a host in lower case matches an allowed name, which may begin with "*.".
func matches(host, name string) bool {
	name = strings.ToLower(name)
	isSubdomain := strings.HasPrefix(name, "*.") && strings.HasSuffix(host, name[1:])

	return name == host || isSubdomain
}
