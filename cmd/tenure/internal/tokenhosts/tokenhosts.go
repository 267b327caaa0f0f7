// Package tokenhosts decides which hosts may receive a token of the operator's Azure identity.
//
// Any pod of a fleet can create a group whose namespace is its own host. With the token, that host could read every
// event hub that the operator can. It does not help to require the host on the command line, because operators paste
// advice and copy names from lists. So a host outside Azure's domains must be in a setting that no advice contains.
package tokenhosts

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/internal/etcd/connect"
)

// Variable is the environment variable that lists the hosts outside Azure's domains.
const Variable = "TENURE_AZURE_TOKEN_HOSTS"

// Advice explains the setting. It must not name a host, or it could be pasted too.
const Advice = "If that is a private cloud or a proxy that you run, list it in " + Variable + "."

// ErrUnlisted means that a host is outside Azure's domains, and that the operator has not listed it.
var ErrUnlisted = errors.New("it is outside Azure's domains, and must not receive an Azure identity token")

var (
	hostName = regexp.MustCompile(`^[a-zA-Z0-9-]+(\.[a-zA-Z0-9-]+)*$`)

	// These match the services of Azure's public, US government and China clouds.
	azureHub     = regexp.MustCompile(`^[a-z0-9-]+\.servicebus\.(windows\.net|usgovcloudapi\.net|chinacloudapi\.cn)$`)
	azureStorage = regexp.MustCompile(
		`\.blob\.(core\.windows\.net|storage\.azure\.net|core\.usgovcloudapi\.net|core\.chinacloudapi\.cn)$`)
)

// List is the hosts that the operator has listed, in lower case. The zero value allows only Azure's domains.
type List []string

// Read returns the list in the environment. An invalid entry is reported as a [problem.Error].
func Read(lookup func(variable string) string) (List, error) {
	var list List
	for i, host := range connect.SplitList(lookup(Variable)) {
		// The entry is not quoted, because it may be a connection string.
		if !hostName.MatchString(host) {
			return nil, problem.Misuse(fmt.Sprintf("entry %d of %s is not a host name", i+1, Variable),
				"Separate the names with commas, and omit schemes, ports and wildcards.")
		}

		list = append(list, strings.ToLower(host))
	}

	return list, nil
}

// AllowsHub reports whether an Event Hubs namespace may receive a token.
func (l List) AllowsHub(namespace string) bool { return l.allows(namespace, azureHub) }

// AllowsStorage reports whether the host of a Blob storage account may receive a token.
func (l List) AllowsStorage(host string) bool { return l.allows(host, azureStorage) }

func (l List) allows(host string, azure *regexp.Regexp) bool {
	// ToLower also turns some letters outside ASCII into ASCII ones, so this check comes first.
	if !hostName.MatchString(host) {
		return false
	}

	host = strings.ToLower(host)
	return azure.MatchString(host) || slices.Contains(l, host)
}
