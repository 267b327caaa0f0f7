package monitor

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/hubconn"
	"github.com/tenure-go/tenure/cmd/tenure/internal/tokenhosts"
	"github.com/tenure-go/tenure/internal/textfile"
	"github.com/tenure-go/tenure/internal/trim"
)

// Secrets implements [Credentials] with connection strings and an Azure identity.
type Secrets struct {
	// Folder holds one connection string per file, as in a mounted Kubernetes Secret. The files are reread for each
	// connection. Folder may be empty.
	Folder string

	// Hub optionally provides one more connection string, and the Azure identity.
	Hub hubconn.Credentials

	// Identity enables this machine's Azure identity for hubs without a connection string.
	Identity bool
}

// Any reports whether there are any credentials.
func (s Secrets) Any() bool { return s.Folder != "" || s.Hub.ConnectionString != "" || s.Identity }

var errNoConnectionString = errors.New("there is no connection string")

// Open implements [Credentials].
//
// Its clients get nil as their log of auth failures, because a hub must not fail the monitor's liveness probe. A
// restart fixes no key, and it resets the clocks of all stuck partitions, which would then never reach their limits.
//
//nolint:ireturn // The interface requires it.
func (s Secrets) Open(group tenure.Group) (Hub, error) {
	// A command without a namespace uses that of its connection string. Here, the name would be a second one for that hub,
	// with its own limit on queries.
	if hubOf(group).namespace == "" {
		return nil, fmt.Errorf("%w for event hub %s without a namespace", errNoConnectionString, group.Stream)
	}

	hubs, unusable, err := s.hubs()
	if err != nil {
		return nil, err
	}

	for _, hub := range hubs {
		if hub.ConnectionString != "" {
			// Open fails if the connection string is for another namespace or hub.
			if client, err := hub.Open(group, "", nil); err == nil {
				return client, nil
			}
		}
	}

	// Such a file may be meant for this hub, so we must not turn to the identity.
	if len(unusable) > 0 {
		return nil, fmt.Errorf("%w for event hub %s in %s: in --connection-string-dir, %s", errNoConnectionString,
			group.Stream, group.Namespace, strings.Join(unusable, ", "))
	}

	if !s.Identity {
		return nil, fmt.Errorf("%w for event hub %s in %s: see tenure monitor --help", errNoConnectionString,
			group.Stream, group.Namespace)
	}

	client, err := hubconn.Credentials{Identity: s.Hub.Identity, TokenHosts: s.Hub.TokenHosts}.Open(group, "", nil)
	if errors.Is(err, tokenhosts.ErrUnlisted) {
		// The log does not show the advice of an error.
		return nil, fmt.Errorf("%s: %w. %s", group.Namespace, tokenhosts.ErrUnlisted, tokenhosts.Advice)
	}

	if err != nil {
		// Returning client would put a nil pointer into the interface.
		return nil, err
	}

	return client, nil
}

// hubs returns all connection strings, and describes the files that are empty or cannot be read.
func (s Secrets) hubs() (all []hubconn.Credentials, unusable []string, err error) {
	all = []hubconn.Credentials{s.Hub}
	if s.Folder == "" {
		return all, nil, nil
	}

	files, err := os.ReadDir(s.Folder)
	if err != nil {
		if failed, ok := errors.AsType[*fs.PathError](err); ok {
			// Omit the path: an operator may have put a connection string there by mistake, and /replicas is public.
			err = failed.Err
		}

		return nil, nil, fmt.Errorf("list the files in --connection-string-dir: %w", err)
	}

	for _, file := range files {
		if strings.HasPrefix(file.Name(), ".") {
			// Kubernetes keeps the versions of a Secret there.
			continue
		}

		path := filepath.Join(s.Folder, file.Name())
		text, err := textfile.Read(path, textfile.MaxSecret)
		text = trim.Space(text)

		switch {
		case errors.Is(err, syscall.EISDIR):
		case err != nil:
			unusable = append(unusable, fmt.Sprintf("%s cannot be read (%v)", file.Name(), errors.Unwrap(err)))
		case text == "":
			unusable = append(unusable, file.Name()+" is empty")
		default:
			all = append(all, hubconn.Credentials{File: path, ConnectionString: text})
		}
	}

	return all, unusable, nil
}
